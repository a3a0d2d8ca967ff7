// The Find view: searches all topics for a string, and shows which groups have consumed each hit.

import { address, counted, fill, h, keepFocus, named, navigate, notices, number, report, time } from "./dom.js";
import { api } from "./load.js";
import { matchCell, matchLocator } from "./search.js";
import { table } from "./table.js";

/** The maximum number of hits to show. The oldest hits are kept. */
const MOST = 200;
/** The maximum number of groups to name in a cell. */
const MOST_GROUPS = 5;

const PERIODS = { "": "All records", 3600: "The last hour", 86400: "The last day", 604800: "The last week" };

const content = (text) => text ?? h("span", { class: "null" }, "null");

/** Links to the first few groups. `count` includes the groups that the server omitted. */
function groups(ids, count = ids.length) {
  const links = ids.slice(0, MOST_GROUPS).map((id, index) => [index ? ", " : "", h("a", { href: named("#/groups", id) }, id)]);
  return [links, count > links.length && ` and ${number(count - links.length)} more`];
}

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
    navigate(address("#/find", Object.fromEntries(new FormData(event.target))));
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
  let isStopped = false;
  const status = h("span", { role: "status" });
  const stop = h("button", { type: "button", onclick: () => (isStopped = true) }, "Stop");
  const bar = h("p", { class: "status" }, status);
  const skipped = h("div");
  const state = h("div");
  const list = table({
    label: "Hits",
    id: (hit) => `${hit.topic}:${hit.partition}:${hit.offset}`,
    columns: [
      { head: "Time", kind: "time", cell: (hit) => time(hit.timestamp) },
      { head: "Topic", kind: "name", cell: (hit) => h("span", null, hit.topic) },
      { head: "Partition", kind: "number", cell: (hit) => number(hit.partition) },
      { head: "Offset", kind: "number", cell: offset },
      { head: "Key", kind: "key", cell: (hit) => matchCell(hit, "key", content(hit.key)) },
      { head: "Value", kind: "data preview", cell: (hit) => matchCell(hit, "value", content(hit.value)) },
      { head: "Transaction", cell: transaction },
      { head: "Committed by", kind: "groups", cell: (hit) => groups(hit.committed_by, hit.committed_count), title: "The groups that are past this record" },
      { head: "Waiting for", kind: "groups", cell: (hit) => groups(hit.waiting_for, hit.waiting_count), title: "The other groups that read this topic" },
    ],
  });
  place.replaceChildren(h("h1", null, "Find a record"), form(parameters), bar, skipped, state, list.element);

  async function find() {
    const since = parameters.period ? Date.now() - 1000 * parameters.period : null;
    const notes = new Set();
    let [hits, next, hasMore] = [[], null, false];
    const locateMatches = matchLocator(parameters.text, { signal, show: () => list.show(hits) });
    status.textContent = "Searching";
    bar.append(stop);
    do {
      const found = await api("find", { text: parameters.text, since, next }, { signal, timeout: 30_000 });
      hits = [...hits, ...found.hits].sort((a, b) => a.timestamp - b.timestamp);
      hasMore ||= found.has_more || hits.length > MOST;
      hits = hits.slice(0, MOST);
      next = found.next;
      found.unreadable.forEach((topic) => notes.add(`the console may not read topic ${topic}`));
      found.notes.forEach((note) => notes.add(note));
      locateMatches(hits);
      list.show(hits);
      const count = hasMore ? `The oldest ${number(MOST)} matches` : counted(hits.length, "match", "matches");
      const topics = `${next ? `${number(found.searched_topics)} of ` : ""}${counted(found.topics, "topic")}`;
      status.textContent = `${count} in ${topics}`;
      fill(skipped, notices([...notes]));
    } while (next && !isStopped);
  }

  if (!parameters.text) return;
  find()
    .catch((error) => {
      status.append(" (incomplete)");
      report(state, error);
    })
    .finally(() => keepFocus(bar, () => stop.remove()));
}
