// The Find view: searches all topics for a string, and shows which groups have consumed each hit.

import { address, api, counted, h, named, number, report, time } from "./dom.js";
import { table } from "./table.js";

/** The maximum number of hits to show. The oldest hits are kept. */
const MOST = 200;

const PERIODS = { "": "All records", 3600: "The last hour", 86400: "The last day", 604800: "The last week" };

const content = (text) => text ?? h("span", { class: "null" }, "null");
const groups = (ids) => ids.map((id, index) => [index ? ", " : "", h("a", { href: named("#/groups", id) }, id)]);

function offset(hit) {
  const parameters = { partition: hit.partition, start: "offset", at: hit.offset, record: `${hit.partition}:${hit.offset}` };
  return h("a", { href: address(named("#/topics", hit.topic), parameters) }, number(hit.offset));
}

function transaction({ transaction: state }) {
  return state && h("span", { class: `state ${{ committed: "good", open: "warn", aborted: "bad" }[state]}` }, state);
}

function form({ text, period = "" }) {
  const label = "Text in key, value or headers";
  const submit = (event) => {
    event.preventDefault();
    const next = address("#/find", Object.fromEntries(new FormData(event.target)));
    // Repeating a search leaves the URL unchanged, so trigger the route by hand.
    if (next === location.hash) dispatchEvent(new Event("hashchange"));
    else location.assign(next);
  };
  const options = Object.entries(PERIODS).map(([value, name]) => h("option", { value, selected: value === period }, name));
  return h(
    "form",
    { class: "bar", role: "search", onsubmit: submit },
    h("input", { name: "text", type: "search", placeholder: label, "aria-label": label, value: text, required: true, spellcheck: "false" }),
    h("select", { name: "period", "aria-label": "Period" }, options),
    h("button", null, "Find"),
  );
}

export function showFind(place, { parameters, signal }) {
  const status = h("p", { class: "status", role: "status" });
  const state = h("div");
  const list = table({
    label: "Hits",
    id: (hit) => `${hit.topic}:${hit.partition}:${hit.offset}`,
    columns: [
      { head: "Time", kind: "time", cell: (hit) => time(hit.timestamp) },
      { head: "Topic", cell: (hit) => hit.topic },
      { head: "Partition", kind: "number", cell: (hit) => number(hit.partition) },
      { head: "Offset", kind: "number", cell: offset },
      { head: "Key", kind: "key", cell: (hit) => content(hit.key) },
      { head: "Value", kind: "data", cell: (hit) => content(hit.value) },
      { head: "Transaction", cell: transaction },
      { head: "Committed by", cell: (hit) => groups(hit.committed_by), title: "The groups that are past this record" },
      { head: "Waiting for", cell: (hit) => groups(hit.waiting_for), title: "The other groups that read this topic" },
    ],
  });
  place.replaceChildren(h("h1", null, "Find a record"), form(parameters), status, state, h("div", { class: "scroll" }, list.element));

  async function find() {
    const since = parameters.period ? Date.now() - 1000 * parameters.period : null;
    const notes = new Set();
    let [hits, next, hasMore, isStopped] = [[], null, false, false];
    const stop = h("button", { type: "button", onclick: () => (isStopped = true) }, "Stop");
    status.replaceChildren("Searching ", stop);
    do {
      const found = await api("find", { text: parameters.text, since, next }, { signal });
      hits = [...hits, ...found.hits].sort((a, b) => a.timestamp - b.timestamp);
      hasMore ||= found.has_more || hits.length > MOST;
      hits = hits.slice(0, MOST);
      next = found.next;
      found.unreadable.forEach((topic) => notes.add(`the console may not read topic ${topic}`));
      found.notes.forEach((note) => notes.add(note));
      list.show(hits);
      const count = hasMore ? `The oldest ${number(MOST)} matches` : counted(hits.length, "match", "matches");
      const topics = `${next ? `${number(found.searched_topics)} of ` : ""}${counted(found.topics, "topic")}`;
      status.replaceChildren([`${count} in ${topics}`, ...notes].join(" · "), " ", next && !isStopped ? stop : "");
    } while (next && !isStopped);
  }

  if (parameters.text) find().catch((error) => report(state, error));
}
