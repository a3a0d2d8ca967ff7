// Jobs: the list with its dataflow graph, and one job with its error and query.

import { LOST, SEVERITY, dataflow, isTopic } from "./dataflow.js";
import { duration, figure, fill, fillFacts, h, listed, named, number, size } from "./dom.js";
import { pagedList } from "./list.js";
import { api, watch } from "./load.js";
import { column, table } from "./table.js";

/** The number of characters of an error that the list shows. The job's page shows all of it. */
const LONGEST_ERROR = 200;

const stateOf = (job) => h("span", { class: `state ${SEVERITY[job.state]}` }, job.state, job.stalled && ", stalled");
const lagOf = (job) => figure(job.lag, job.kind === "capture" ? size : number);

function lastSuccess({ success_age_ms: age }) {
  if (age === null) return "–";
  return age < 1000 ? "just now" : `${duration(age - (age % 1000))} ago`;
}

function message({ error, state, waits_for: reason }) {
  if (state === "lost") return h("span", { class: "bad" }, LOST, error && ` Last error: ${error}`);
  if (error) return h("span", { class: "bad", title: error }, error.length > LONGEST_ERROR ? `${error.slice(0, LONGEST_ERROR)}…` : error);
  return state === "waiting" && reason ? h("span", { class: "quiet" }, `Waiting for ${reason}`) : null;
}

export function showJobs(place, view) {
  const heading = h("h2", { hidden: true }, "Dataflow");
  const graph = h("div", { class: "dataflow" });
  const list = table({
    label: "Jobs",
    id: (job) => job.name,
    columns: [
      column("Job", (job) => h("a", { href: named("#/jobs", job.name) }, job.name), "name"),
      column("Kind", (job) => job.kind),
      column("State", stateOf),
      column("Lag", lagOf, "number", "Unprocessed records, or WAL bytes for a capture"),
      column("Last success", lastSuccess, "number"),
      column("Error", message, "data"),
    ],
  });
  function show({ total, rows, unreadable }) {
    heading.hidden = rows.length === 0;
    fill(graph, rows.length > 0 && dataflow(rows));
    const notes = unreadable.length ? [`Jobs may be missing, because ${listed("topic", unreadable)} could not be read.`] : [];
    return { total, rows, notes };
  }
  const none = "No jobs yet. Pipelines, views, exports, captures and sinks appear here after their first run.";
  const { element, update } = pagedList(view, {
    list,
    search: "Search jobs",
    dims: [graph],
    load: (parameters, signal) => api("jobs", parameters, { signal }),
    show,
    empty: ({ search }) => (search ? "No job matches this search." : none),
  });
  place.replaceChildren(element, heading, graph);
  return update;
}

function properties(job) {
  const link = (name) => (isTopic(name) ? h("a", { href: named("#/topics", name) }, name) : name);
  const links = (names) => names.map((name, index) => [index ? ", " : "", link(name)]);
  const rows = [
    ["inputs", links(job.inputs)],
    ["outputs", links(job.outputs)],
    ["host", job.host ?? "–"],
    ...Object.entries(job.details),
    ...Object.entries(job.counters).map(([name, count]) => [name, number(count)]),
  ];
  const row = ([name, value]) => h("tr", null, h("th", { scope: "row", class: "quiet" }, name), h("td", null, value));
  return h("table", { class: "headers", "aria-label": "Details" }, h("tbody", null, rows.map(row)));
}

export function showJob(place, { name, signal }) {
  const facts = h("p", { class: "facts" });
  const texts = h("div");
  const details = h("div");
  const section = (title, text, kind = "") =>
    text ? [h("h2", null, title), h("pre", { class: `wrapped ${kind}` }, text)] : null;
  place.replaceChildren(h("h1", null, name), facts, texts, details);
  function show(job) {
    fillFacts(facts, [stateOf(job), job.kind, ["lag ", lagOf(job)], `last success ${lastSuccess(job)}`]);
    fill(
      texts,
      job.state === "lost" && h("p", { class: "bad" }, `${LOST} Check its host, and run it again to resume from its last checkpoint.`),
      section("Error", job.error, "bad"),
      section("Traceback", job.traceback),
      section("Waiting for", job.waits_for),
      section("Query", job.query),
    );
    fill(details, h("h2", null, "Details"), properties(job));
  }
  watch({ signal, dims: [facts, texts, details], load: (signal) => api("job", { name }, { signal }), show });
}
