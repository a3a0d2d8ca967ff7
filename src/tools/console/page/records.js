// A topic's records view: browse from the newest record, an offset or a time, with filters and live tailing.

import { address, api, counted, every, h, named, number, report, time } from "./dom.js";
import { isBinary, showRecord } from "./record.js";
import { ROWS, table } from "./table.js";
import { heading } from "./topics.js";

/** The maximum number of records that the live view keeps. */
const MOST_LIVE = 500;

const STARTS = {
  "": "Newest first",
  beginning: "From the beginning",
  offset: "From an offset",
  time: "From a time",
};

/** Renders a one-line preview of a key or value. */
function preview(data) {
  if (data === null) return h("span", { class: "null" }, "null");
  if (data.text === undefined || isBinary(data.text)) {
    const first = data.text === undefined ? atob(data.base64) : String.fromCharCode(...new TextEncoder().encode(data.text));
    const bytes = Array.from(first.slice(0, 24), (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0"));
    return h("span", { class: "bytes", title: `${data.size} bytes that are not text` }, bytes.join(" "));
  }
  return data.text === "" ? h("span", { class: "null" }, "empty") : data.text;
}

const place_of = (record) => `${record.partition}:${record.offset}`;

/** Formats a timestamp as the value of a `datetime-local` input. */
function localTime(millis) {
  const moment = new Date(Number(millis));
  return new Date(moment - moment.getTimezoneOffset() * 60_000).toISOString().slice(0, 19);
}

/** Renders the search form with its start position and filters. `apply` receives the submitted parameters. */
function form(parameters, apply, extra) {
  const text = (name, label, type = "text", more = {}) =>
    h("input", { name, type, placeholder: label, "aria-label": label, value: parameters[name], spellcheck: "false", ...more });
  const options = Object.entries(STARTS).map(([value, label]) =>
    h("option", { value, selected: (parameters.start ?? "") === value }, label),
  );
  const at = h("span");
  const start = h("select", { name: "start", "aria-label": "Start", onchange: () => offer(true) }, options);
  const offer = (isNew) => {
    const value = isNew ? undefined : parameters.at;
    const fields = {
      offset: () => text("at", "Offset", "number", { min: 0, required: true, value }),
      time: () =>
        text("at", "Time", "datetime-local", { step: 1, required: true, value: value && localTime(value) }),
    };
    at.replaceChildren(fields[start.value]?.() ?? "");
    if (isNew) at.querySelector("input")?.focus();
  };
  offer(false);
  const submit = (event) => {
    event.preventDefault();
    const given = Object.fromEntries(new FormData(event.target));
    if (given.start === "time") given.at = new Date(given.at).getTime();
    apply(given);
  };
  return h(
    "form",
    { class: "bar", role: "search", onsubmit: submit },
    start,
    at,
    text("partition", "Partition", "number", { min: 0, class: "short" }),
    text("key", "Key"),
    text("text", "Text in key, value or headers", "search"),
    h("button", null, "Search"),
    extra,
  );
}

export function showRecords(place, { name, parameters, signal }) {
  const path = named("#/topics", name);
  const { record: chosen, live, ...search } = parameters;
  const go = (changes) => location.assign(address(path, { ...search, next: "", live: "", ...changes }));
  const status = h("p", { class: "status", role: "status" });
  const state = h("div");
  const pages = h("nav", { class: "pager", "aria-label": "Pages" });
  const pane = h("aside", { "aria-label": "Record", hidden: true });
  let current = parameters;
  let records = [];

  const list = table({
    label: "Records",
    id: place_of,
    attributes: (record) => ({ "aria-current": place_of(record) === current.record ? "true" : null }),
    columns: [
      { head: "Time", kind: "time", cell: (record) => time(record.timestamp) },
      { head: "Partition", kind: "number", cell: (record) => number(record.partition) },
      {
        head: "Offset",
        kind: "number",
        cell: (record) =>
          h("a", { href: address(path, { ...parameters, record: place_of(record) }) }, number(record.offset)),
      },
      { head: "Key", kind: "key", cell: (record) => preview(record.key) },
      { head: "Value", kind: "data", cell: (record) => preview(record.value) },
    ],
  });
  list.element.dataset.follow = "true";
  list.element.addEventListener("click", (event) => {
    // A click selects the row, unless the user is selecting text.
    if (!event.target.closest("a") && getSelection().isCollapsed) event.target.closest("tbody tr")?.querySelector("a").click();
  });
  const exported = (format) => address(`api/${named("topics", name, "/export")}`, { ...search, next: "", format, decoded: "true" });
  const follow = h("input", {
    type: "checkbox",
    checked: Boolean(live),
    onchange: (event) => go({ live: event.target.checked ? "true" : "", start: "", at: "" }),
  });
  const save = h(
    "span",
    { class: "export", title: "All records of this search that exist now, the oldest first" },
    "Export ",
    h("a", { href: exported("csv"), download: "" }, "CSV"),
    " ",
    h("a", { href: exported("jsonl"), download: "" }, "JSON lines"),
  );
  place.replaceChildren(
    ...heading(name, "Records", signal),
    form(search, (given) => go({ everywhere: "", ...given }), [h("label", null, follow, "Live"), save]),
    h("div", { class: "split" }, h("div", { class: "list" }, status, state, h("div", { class: "scroll" }, list.element), pages), pane),
  );

  /** Explains why only one partition was read, and links to a search of all partitions. */
  function onlyOne(partition) {
    if (partition === null) return null;
    const everywhere = address(path, { ...search, next: "", everywhere: "true" });
    const reason = `Only partition ${partition} was read: Kafka’s producers send this key there. `;
    return h("span", null, reason, h("a", { href: everywhere }, "Search all partitions"));
  }

  function show(found, searched, isDone, stop) {
    list.show(records);
    const isSearch = search.key || search.text;
    const parts = [];
    if (isSearch || !isDone) {
      const more = isDone && !found.left ? "" : `, ${number(found.left)} left`;
      parts.push(`${counted(records.length, "match", "matches")} in ${counted(searched, "record")}${more}`);
    } else if (!live && records.length) {
      parts.push(`${counted(records.length, "record")}${found.left ? `, ${number(found.left)} more` : ""}`);
    }
    if (found.partitions < found.all_partitions && !search.partition && found.key_partition === null) {
      parts.push(`${number(found.partitions)} of ${counted(found.all_partitions, "partition")} read`);
    }
    if (found.unavailable.length) parts.push(`no leader answers for ${found.unavailable.slice(0, 5).join(", ")}`);
    const only = onlyOne(found.key_partition);
    status.replaceChildren(parts.join(" · "), parts.length && only ? " · " : " ", only ?? "", isDone ? "" : stop);
    const empty = isSearch ? "No record matches." : "There are no records here. New ones appear with Live switched on.";
    state.replaceChildren(...(isDone && !records.length && !live ? [h("p", { class: "empty" }, empty)] : []));
  }

  async function find() {
    const stopping = new AbortController();
    const stop = h("button", { type: "button", onclick: () => stopping.abort() }, "Stop");
    const isRising = Boolean(search.start);
    let [next, searched] = [search.next, 0];
    try {
      for (;;) {
        const rows = ROWS - records.length;
        const found = await api(named("topics", name, "/records"), { ...search, next, rows }, { signal });
        records = records.concat(found.records);
        searched += found.searched;
        next = found.next;
        // An oldest-first search always returns a cursor, so stop at the current end. Live mode is what waits for new
        // records.
        const isAtEnd = !next || (isRising && !found.left && !next.includes(";"));
        const isDone = isAtEnd || records.length >= ROWS || stopping.signal.aborted;
        show(found, searched, isDone, stop);
        if (!isDone) continue;
        const links = [
          search.next && h("a", { href: address(path, { ...search, next: "" }) }, "First page"),
          !isAtEnd && h("a", { href: address(path, { ...search, next }) }, isRising ? "Newer records" : "Older records"),
        ];
        return pages.replaceChildren(...links.filter(Boolean));
      }
    } catch (error) {
      report(state, error);
    }
  }

  /** Polls for new records, and adds them to the top of the list. */
  async function tail() {
    let next = null;
    await every(1000, signal, async () => {
      try {
        const isFirst = next === null;
        const found = await api(named("topics", name, "/records"), { ...search, start: "end", next, rows: 500 }, { signal });
        next = found.next;
        if (isFirst) {
          const newest = await api(named("topics", name, "/records"), { ...search, rows: ROWS }, { signal });
          records = newest.records;
        }
        const known = new Set(records.map(place_of));
        const fresh = found.records.filter((record) => !known.has(place_of(record)));
        // If the tail has fallen behind, skip ahead to the newest records.
        if (found.left && !search.key && !search.text) next = null;
        records = [...fresh.reverse(), ...records].slice(0, MOST_LIVE);
        show(found, 0, true);
        status.prepend(h("span", { class: "state good" }, "Live"), " ");
        if (!records.length) state.replaceChildren(h("p", { class: "empty" }, "Waiting for records."));
      } catch (error) {
        report(state, error);
      }
    }, 0);
  }

  function choose(record) {
    pane.hidden = !record;
    const close = address(path, { ...current, record: "" });
    if (record) showRecord(pane, { topic: name, place: record, close, signal });
    else pane.replaceChildren();
  }

  (live ? tail : find)();
  choose(chosen);
  return (next) => {
    // If only the selected record changed, keep the list.
    const rest = ({ record, ...others }) => JSON.stringify(others);
    if (rest(next) !== rest(current)) return false;
    current = next;
    list.show(records);
    choose(next.record);
    return true;
  };
}
