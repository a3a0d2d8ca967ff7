// The groups view: members, lag, and a chart of lag over time.

import { address, api, counted, duration, every, fill, h, named, number, report, svg } from "./dom.js";
import { ROWS, pager, table } from "./table.js";
import { searchField } from "./topics.js";

/** The maximum number of points in a chart. `STEP` is the sampling interval in milliseconds. */
const POINTS = 450;
const STEP = 2000;

/** The lag samples, `{ at, lag }`, of each group viewed since the page was loaded. */
const history = new Map();

const column = (head, cell, kind = "number", title) => ({ head, cell, kind, title });

/** Renders the state of a group or its pipeline. Rebalancing groups are highlighted. */
function stateOf({ state, pipeline }) {
  if (pipeline) {
    const title = "This group belongs to a job; the Jobs page shows its full status";
    return h("span", { class: pipeline === "Running" ? "state good" : "quiet", title }, pipeline);
  }
  const kind = { Stable: "", Empty: "quiet", Dead: "quiet" }[state] ?? "state warn";
  return h("span", { class: kind }, state || "–");
}

export function showGroups(place, { parameters, signal }) {
  let current = parameters;
  const state = h("div");
  const pages = h("div");
  const list = table({
    label: "Groups",
    id: (group) => group.id,
    columns: [
      column("Group", (group) => h("a", { href: named("#/groups", group.id) }, group.id), "name"),
      column("State", (group) => stateOf(group), ""),
      column("Protocol", (group) => (group.pipeline ? "pipeline" : group.kind || "–"), "", "group.protocol"),
      column("Members", (group) => number(group.pipeline ? null : group.members)),
      column("Lag", (group) => number(group.lag), "number", "Records after the committed offsets"),
      column("Topics", (group) => group.topics.join(", "), "data"),
    ],
  });
  const search = searchField("Search groups", "groups", () => current);
  place.replaceChildren(
    h("form", { class: "bar", onsubmit: (event) => event.preventDefault() }, search),
    state,
    h("div", { class: "scroll" }, list.element),
    pages,
  );
  async function load() {
    const wanted = current;
    const page = Number(wanted.page ?? 0);
    try {
      const { total, rows } = await api("groups", { ...wanted, rows: ROWS }, { signal });
      if (wanted !== current) return;
      list.show(rows);
      const none = current.search
        ? "No group has this text in its name."
        : "There are no groups yet. A consumer with a group.id creates one.";
      state.replaceChildren(...(rows.length ? [] : [h("p", { class: "empty" }, none)]));
      fill(pages, pager(total, page, (page) => address("#/groups", { ...current, page })));
    } catch (error) {
      report(state, error);
    }
  }
  every(3000, signal, load);
  return (next) => {
    current = next;
    load();
    return true;
  };
}

/** Draws the lag over time. */
function chart(points, width) {
  const [height, left, bottom, top] = [140, 60, 20, 8];
  const most = Math.max(1, ...points.map((point) => point.lag));
  const [first, last] = [points[0].at, points.at(-1).at];
  // The time axis spans at least a minute, so that the first few points are not stretched.
  const span = Math.max(last - first, 60_000);
  const x = (at) => left + ((at - first) / span) * (width - left - 4);
  const y = (lag) => height - bottom - (lag / most) * (height - bottom - top);
  const line = points.map((point) => `${x(point.at).toFixed(1)},${y(point.lag).toFixed(1)}`).join(" ");
  const area = `${x(first)},${y(0)} ${line} ${x(last).toFixed(1)},${y(0)}`;
  const label = (text, x, y, anchor) => svg("text", { x, y, "text-anchor": anchor }, text);
  const clock = (at) => new Date(at).toTimeString().slice(0, 8);
  const summary = `Lag since ${clock(first)}: now ${number(points.at(-1).lag)}, at most ${number(most)} records`;
  return svg(
    "svg",
    { viewBox: `0 0 ${width} ${height}`, class: "chart", role: "img", "aria-label": summary },
    ...[0, 0.5, 1].map((part) => svg("line", { x1: left, x2: width - 4, y1: y(part * most), y2: y(part * most) })),
    label(number(most), left - 8, y(most) + 4, "end"),
    label("0", left - 8, y(0) + 4, "end"),
    label(clock(first), left, height - 4, "start"),
    label(clock(first + span), width - 4, height - 4, "end"),
    svg("polygon", { points: area }),
    svg("polyline", { points: line }),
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

export function showGroup(place, { name, parameters, signal }) {
  let current = parameters;
  const points = history.get(name) ?? [];
  history.set(name, points);
  const facts = h("p", { class: "facts" }, " ");
  const state = h("div");
  const drawing = h("div");
  const pages = h("div");
  const sort = () => location.assign(address(named("#/groups", name), { by_lag: current.by_lag ? "" : "true" }));
  const byLag = h("button", { type: "button", class: "plain", onclick: sort });
  const offsets = table({
    label: "Partitions",
    id: (row) => `${row.topic}-${row.partition}`,
    columns: [
      column("Topic", (row) => h("a", { href: named("#/topics", row.topic) }, row.topic), "name"),
      column("Partition", (row) => row.partition),
      column("Committed", (row) => number(row.committed), "number", "The next offset that the group reads"),
      column("End", (row) => number(row.end), "number", "The offset after the last record"),
      column(byLag, (row) => number(row.lag)),
      column("Behind", (row) => duration(row.behind), "number", "How much older the next record is than the newest one"),
      column("Client", (row) => row.client_id, "data"),
    ],
  });
  const jobs = table({
    label: "Partitions",
    id: (row) => `${row.topic}-${row.partition}`,
    columns: [
      column("Topic", (row) => h("a", { href: named("#/topics", row.topic) }, row.topic), "name"),
      column("Partition", (row) => row.partition),
      column("Start", (row) => number(row.committed), "number", "The first offset that is not done"),
      column("End", (row) => number(row.end), "number", "The offset after the last record"),
      column("Lag", (row) => number(row.lag), "number", "Jobs that are not done"),
      column("Waiting", (row) => number(row.jobs?.waiting ?? null), "number", "Jobs that wait for a member"),
      column("Locked", (row) => number(row.jobs?.locked ?? null), "number", "Jobs that members have"),
      column("Given up", (row) => number(row.jobs?.given_up ?? null), "number", "Since the partition's leader started"),
      column("Behind", (row) => duration(row.behind), "number", "How much older the next job is than the newest one"),
    ],
  });
  const partitions = h("div", { class: "scroll" }, offsets.element);
  const members = table({
    label: "Members",
    id: (member) => member.id,
    columns: [
      column("Client", (member) => h("span", { title: member.id }, member.client_id), "name"),
      column("Host", (member) => member.host, ""),
      column("Partitions", (member) => assigned(member.partitions), "data"),
    ],
  });
  const heads = ["Members", "Partitions"].map((text) => h("h2", { hidden: true }, text));
  place.replaceChildren(
    h("h1", null, name),
    facts,
    state,
    drawing,
    heads[0],
    h("div", { class: "scroll" }, members.element),
    heads[1],
    partitions,
    pages,
  );
  async function load() {
    const page = Number(current.page ?? 0);
    byLag.textContent = current.by_lag ? "Lag ↓" : "Lag";
    byLag.title = current.by_lag ? "Sort by topic" : "Sort by lag";
    try {
      const group = await api("group", { ...current, id: name, rows: ROWS }, { signal });
      points.push({ at: Date.now(), lag: group.lag });
      points.splice(0, points.length - POINTS);
      const known = [
        stateOf(group),
        group.pipeline ? "a pipeline" : counted(group.members.length, "member"),
        group.protocol && `assigned by ${group.protocol}`,
        h("strong", { class: "lag" }, `${counted(group.lag, "record")} behind`),
        typeof group.jobs?.waiting === "number" &&
          `${number(group.jobs.waiting)} waiting, ${number(group.jobs.locked)} locked, ${number(group.jobs.given_up)} given up`,
        group.lag > 0 && group.behind !== null && `${duration(group.behind)} behind the newest record`,
      ];
      facts.replaceChildren(...known.filter(Boolean).map((part) => h("span", null, part)));
      drawing.replaceChildren(chart(points, Math.max(drawing.clientWidth, 300)));
      members.show(group.members);
      const shown = group.jobs ? jobs : offsets;
      if (partitions.firstChild !== shown.element) partitions.replaceChildren(shown.element);
      shown.show(group.partitions.rows);
      heads[0].hidden = !group.members.length;
      heads[1].hidden = !group.partitions.total;
      fill(pages, pager(group.partitions.total, page, (page) => address(named("#/groups", name), { ...current, page })));
      report(state, null);
    } catch (error) {
      report(state, error);
    }
  }
  every(STEP, signal, load);
  return (next) => {
    current = next;
    load();
    return true;
  };
}
