// The groups view: members, lag, and a chart of lag over time.

import { LOST, SEVERITY } from "./dataflow.js";
import { counted, duration, figure, fillFacts, h, named, number, svg } from "./dom.js";
import { pagedList, sortable } from "./list.js";
import { api } from "./load.js";
import { column, table } from "./table.js";

/** The maximum number of points in a chart. `STEP` is the sampling interval in milliseconds. */
const POINTS = 450;
const STEP = 2000;
/** The widest digit of an axis label, in pixels. */
const DIGIT_WIDTH = 7.5;

/** The samples, `{ at, lag, isPartial }`, of each group viewed since the page was loaded. A null lag is a gap. */
const history = new Map();

/** Renders the state of a group or its pipeline. Rebalancing groups are highlighted. */
function stateOf({ id, state, pipeline }) {
  if (pipeline) {
    const jobState = pipeline.toLowerCase();
    const title = jobState === "lost" ? LOST : "This group belongs to a job, whose page shows its full status";
    return h("a", { href: named("#/jobs", id), class: `state ${SEVERITY[jobState]}`, title }, jobState);
  }
  const kind = { Stable: "", Empty: "quiet", Dead: "quiet" }[state] ?? "state warn";
  return h("span", { class: kind }, state || "–");
}

export function showGroups(place, view) {
  const lag = (group) => figure(group.lag, number, { isPartial: group.is_partial });
  const list = table({
    label: "Groups",
    id: (group) => group.id,
    columns: [
      column("Group", (group) => h("a", { href: named("#/groups", group.id) }, group.id), "name"),
      column("State", stateOf),
      column("Protocol", (group) => (group.pipeline ? "pipeline" : group.kind || "–"), "", "group.protocol"),
      column("Members", (group) => (group.pipeline ? "–" : figure(group.members)), "number"),
      column(sortable("Lag", "by_lag"), lag, "number", "Records after the committed offsets"),
      column("Topics", (group) => group.topics.join(", "), "data"),
    ],
  });
  const { element, update } = pagedList(view, {
    list,
    search: "Search groups",
    load: (parameters, signal) => api("groups", parameters, { signal }),
    empty: ({ search }) =>
      search ? "No group has this text in its name." : "There are no groups yet. A consumer with a group.id creates one.",
  });
  place.replaceChildren(element);
  return update;
}

/** Splits samples into runs of exact lags and runs of lower bounds, omitting the gaps. */
function runsOf(points) {
  const runs = [];
  points.forEach((point, index) => {
    if (point.lag === null) return;
    const before = points[index - 1];
    if (!before || before.lag === null || before.isPartial !== point.isPartial) runs.push([]);
    runs.at(-1).push(point);
  });
  return runs;
}

/** Draws the lag over time. Lower bounds are dashed. */
function chart(points, width) {
  const [height, bottom, top] = [140, 20, 8];
  const most = Math.max(1, ...points.map((point) => point.lag ?? 0));
  const left = Math.max(60, number(most).length * DIGIT_WIDTH + 10);
  const [first, last] = [points[0], points.at(-1)];
  // The time axis spans at least a minute, so that the first few points are not stretched.
  const span = Math.max(last.at - first.at, 60_000);
  const x = (at) => (left + ((at - first.at) / span) * (width - left - 4)).toFixed(1);
  const y = (lag) => height - bottom - (lag / most) * (height - bottom - top);
  const draw = (run) => {
    // Repeating the first point makes a run of one point visible.
    const line = [run[0], ...run].map((point) => `${x(point.at)},${y(point.lag).toFixed(1)}`).join(" ");
    const area = `${x(run[0].at)},${y(0)} ${line} ${x(run.at(-1).at)},${y(0)}`;
    return [svg("polygon", { points: area }), svg("polyline", { points: line, class: run[0].isPartial ? "partial" : "" })];
  };
  const label = (text, x, y, anchor) => svg("text", { x, y, "text-anchor": anchor }, text);
  const clock = (at) => new Date(at).toTimeString().slice(0, 8);
  const now = last.lag === null ? "unknown" : `${last.isPartial ? "at least " : ""}${number(last.lag)}`;
  const summary = `Lag since ${clock(first.at)}: now ${now}, at most ${number(most)} records`;
  return svg(
    "svg",
    { viewBox: `0 0 ${width} ${height}`, class: "chart", role: "img", "aria-label": summary },
    ...[0, 0.5, 1].map((part) => svg("line", { x1: left, x2: width - 4, y1: y(part * most), y2: y(part * most) })),
    label(number(most), left - 8, y(most) + 4, "end"),
    label("0", left - 8, y(0) + 4, "end"),
    label(clock(first.at), left, height - 4, "start"),
    label(clock(first.at + span), width - 4, height - 4, "end"),
    ...runsOf(points).flatMap(draw),
  );
}

/** Formats assigned partitions by topic, collapsing ranges: `flights 0–3, 7`. */
function assigned(partitions) {
  const ranges = (indexes) => {
    const parts = [];
    for (const index of [...indexes].sort((a, b) => a - b)) {
      const last = parts.at(-1);
      if (last && last[1] === index - 1) last[1] = index;
      else parts.push([index, index]);
    }
    return parts.map(([from, to]) => (from === to ? from : `${from}–${to}`)).join(", ");
  };
  return Object.entries(partitions).map(([topic, indexes]) => `${topic} ${ranges(indexes)}`).join("; ");
}

function factsOf(group) {
  const { lag, jobs, behind } = group;
  const records = figure(lag, (count) => `${counted(count, "record")} behind`, { isPartial: group.is_partial, noun: "lag" });
  const age = (millis) => `${duration(millis)} behind the newest record`;
  const jobCounts = (waiting) => `${number(waiting)} waiting, ${number(jobs.locked)} locked, ${number(jobs.given_up)} given up`;
  return [
    stateOf(group),
    group.pipeline ? "a pipeline" : counted(group.members.length, "member"),
    group.protocol && `assigned by ${group.protocol}`,
    h("strong", { class: "lag" }, records),
    lag !== null && typeof jobs?.waiting === "number" && figure(jobs.waiting, jobCounts, { isPartial: group.is_partial, noun: "jobs" }),
    lag > 0 && figure(behind, age, { isPartial: group.is_behind_partial, noun: "time lag" }),
  ];
}

/** Creates the table of a group's partitions. A share group has other columns than a consumer group. */
function partitionTable() {
  const withColumns = (committed, ...columns) =>
    table({
      label: "Partitions",
      id: (row) => `${row.topic}-${row.partition}`,
      columns: [
        column("Topic", (row) => h("a", { href: named("#/topics", row.topic) }, row.topic), "name"),
        column("Partition", (row) => row.partition, "number"),
        committed,
        column("End", (row) => figure(row.end), "number", "The offset after the last record"),
        column(sortable("Lag", "by_lag"), (row) => figure(row.lag), "number", "Records that the group has not finished"),
        ...columns,
      ],
    });
  const behind = column("Behind", (row) => figure(row.behind, duration), "number", "How much older the next record is than the newest one");
  const offsets = withColumns(
    column("Committed", (row) => (row.committed === null ? "never" : number(row.committed)), "number", "The next offset that the group reads"),
    behind,
    column("Client", (row) => row.client_id, "data"),
  );
  const jobs = withColumns(
    column("Start", (row) => number(row.committed), "number", "The first offset that is not done"),
    column("Waiting", (row) => number(row.jobs?.waiting), "number", "Jobs that wait for a member"),
    column("Locked", (row) => number(row.jobs?.locked), "number", "Jobs that members have"),
    column("Given up", (row) => number(row.jobs?.given_up), "number", "Since the partition's leader started"),
    behind,
  );

  const list = { isShared: false, element: h("div", null, offsets.element, jobs.element) };
  list.show = (rows) => {
    offsets.show(list.isShared ? [] : rows);
    jobs.show(list.isShared ? rows : []);
    // The table in use comes first, so that it is the one that its label finds.
    const used = (list.isShared ? jobs : offsets).element;
    if (list.element.firstChild !== used) list.element.prepend(used);
  };
  return list;
}

export function showGroup(place, view) {
  const { name } = view;
  const points = history.get(name) ?? [];
  history.set(name, points);
  const facts = h("p", { class: "facts" });
  const drawing = h("div");
  const members = table({
    label: "Members",
    id: (member) => member.id,
    columns: [
      column("Client", (member) => h("span", { title: member.id }, member.client_id), "name"),
      column("Host", (member) => member.host),
      column("Partitions", (member) => assigned(member.partitions), "data"),
    ],
  });
  const [membersHead, partitionsHead] = ["Members", "Partitions"].map((text) => h("h2", { hidden: true }, text));
  const list = partitionTable();

  function sample(lag, isPartial) {
    if (lag === null && !points.length) return;
    // A gap needs only its two ends, so a long one does not push out the samples.
    if (lag === null && points.at(-1).lag === null && points.at(-2)?.lag === null) points.pop();
    points.push({ at: Date.now(), lag, isPartial });
    points.splice(0, points.length - POINTS);
    drawing.replaceChildren(chart(points, Math.max(drawing.clientWidth, 300)));
  }
  function show(group) {
    sample(group.lag, group.is_partial);
    fillFacts(facts, factsOf(group));
    members.show(group.members);
    membersHead.hidden = !group.members.length;
    partitionsHead.hidden = false;
    list.isShared = Boolean(group.jobs);
    return group.partitions;
  }

  function explainMissing(error) {
    if (error.status !== 404) throw error;
    throw new Error(`Group "${name}" not found. It was deleted, or no consumer has used it yet.`);
  }

  const { element, update } = pagedList(view, {
    list,
    every: STEP,
    dims: [facts, members.element],
    load: (parameters, signal) => api("group", { ...parameters, id: name }, { signal }).catch(explainMissing),
    show,
    empty: () => "The group has no committed offsets and no assigned partitions.",
    onStale: () => sample(null),
  });
  place.replaceChildren(h("h1", null, name), facts, drawing, membersHead, members.element, partitionsHead, element);
  // Nothing was measured while another view was open.
  sample(null);
  return update;
}
