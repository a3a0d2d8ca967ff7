// Jobs: the list with its dataflow graph, and one job with its error and query.

import { address, api, duration, every, fill, h, named, number, report, size } from "./dom.js";
import { SEVERITY, dataflow, isTopic } from "./dataflow.js";
import { ROWS, pager, table } from "./table.js";
import { searchField } from "./topics.js";

const column = (head, cell, kind, title) => ({ head, cell, kind, title });
const stateOf = (job) => h("span", { class: `state ${SEVERITY[job.state]}` }, job.state);
const lagOf = (job) => (job.kind === "capture" ? size(job.lag) : number(job.lag));

function lastSuccess({ success_age_ms: age }) {
  if (age === null) return "–";
  return age < 1000 ? "just now" : `${duration(age - (age % 1000))} ago`;
}

function message({ error, state, waits_for: reason }) {
  if (error) return h("span", { class: "bad", title: error }, error);
  return state === "waiting" && reason ? h("span", { class: "quiet" }, `Waiting for ${reason}`) : null;
}

export function showJobs(place, { parameters, signal }) {
  let current = parameters;
  const state = h("div");
  const pages = h("div");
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
  const search = searchField("Search jobs", "jobs", () => current);
  place.replaceChildren(
    h("form", { class: "bar", onsubmit: (event) => event.preventDefault() }, search),
    state,
    h("div", { class: "scroll" }, list.element),
    pages,
    heading,
    graph,
  );
  async function load() {
    const wanted = current;
    try {
      const { total, rows, unreadable } = await api("jobs", { ...wanted, rows: ROWS }, { signal });
      if (wanted !== current) return;
      list.show(rows);
      const none = current.search
        ? "No job matches this search."
        : "No jobs yet. Pipelines, views, exports, captures and sinks appear here after their first run.";
      fill(
        state,
        unreadable.length > 0 && h("p", { class: "warn" }, `Could not read ${unreadable.join(", ")}.`),
        rows.length === 0 && h("p", { class: "empty" }, none),
      );
      fill(pages, pager(total, Number(wanted.page ?? 0), (page) => address("#/jobs", { ...current, page })));
      heading.hidden = rows.length === 0;
      fill(graph, rows.length > 0 && dataflow(rows));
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
  const state = h("div");
  const texts = h("div");
  const details = h("div");
  const section = (title, text, kind = "") =>
    text ? [h("h2", null, title), h("pre", { class: `wrapped ${kind}` }, text)] : null;
  place.replaceChildren(h("h1", null, name), facts, state, texts, details);
  every(3000, signal, async () => {
    try {
      const job = await api("job", { name }, { signal });
      const parts = [job.kind, `lag ${lagOf(job)}`, `last success ${lastSuccess(job)}`];
      fill(facts, stateOf(job), parts.map((part) => h("span", null, part)));
      fill(texts, section("Error", job.error, "bad"), section("Waiting for", job.waits_for), section("Query", job.query));
      fill(details, h("h2", null, "Details"), properties(job));
      report(state, null);
    } catch (error) {
      report(state, error);
    }
  });
}
