// A topic's records view: browse from the newest record, an offset or a time, with filters and live tailing.

import { outcome } from "./action.js";
import { address, fill, h, keepFocus, named, navigate, notices, number, report, time } from "./dom.js";
import { download, rangesOf } from "./export.js";
import { isBinary, showRecord } from "./record.js";
import { Page, Tail, matchCell, matchLocator, placeOf } from "./search.js";
import { column, table } from "./table.js";
import { heading } from "./topics.js";

const STARTS = {
  "": "Newest first",
  beginning: "From the beginning",
  offset: "From an offset",
  time: "From a time",
};

/** The latest time that the form can show. */
const LATEST_TIME = Date.UTC(9999, 11, 30);

const PAUSE_LOST = "The paused list is no longer available. These are the newest records, and Export saves all matching records.";

/** Renders a one-line preview of a key or value. */
function preview(data) {
  if (data === null) return h("span", { class: "null" }, "null");
  if (data.text === undefined || isBinary(data.text)) {
    const first = data.text === undefined ? atob(data.base64) : String.fromCharCode(...new TextEncoder().encode(data.text));
    const bytes = Array.from(first.slice(0, 24), (byte) => byte.charCodeAt(0).toString(16).padStart(2, "0"));
    return h("span", { class: "bytes", title: `${data.size} bytes that are not text` }, bytes.join(" "), first.length > 24 && " …");
  }
  return data.text === "" ? h("span", { class: "null" }, "empty") : data.text;
}

/** Formats a timestamp as the value of a `datetime-local` input. */
function localTime(millis) {
  const moment = new Date(Number(millis));
  return new Date(moment - moment.getTimezoneOffset() * 60_000).toISOString().slice(0, 19);
}

/** Rewrites a number such as `1e3` as the API expects it. Nothing precedes 0, not even a time before 1970. */
function position(text) {
  const value = Number(text || NaN);
  return Number.isNaN(value) ? text : Math.min(Math.max(Math.ceil(value), 0), Number.MAX_SAFE_INTEGER);
}

/** Returns the parameters that the form edits, in a fixed order. */
const searchOf = ({ start, at, partition, key, text }) => ({ start, at: position(at), partition, key, text });
const isSame = (one, other) => address("", one) === address("", other);

/** Creates the search form. `read` returns what it contains now, and `show` fills it in. */
function searchForm(onsubmit, ...extra) {
  const input = (label, type = "text", more = {}) =>
    h("input", { type, placeholder: label, "aria-label": label, spellcheck: "false", ...more });
  const options = Object.entries(STARTS).map(([value, label]) => h("option", { value }, label));
  const start = h("select", { "aria-label": "Start", onchange: offerPosition }, options);
  const positions = {
    offset: input("Offset", "number", { min: 0, required: true, class: "short" }),
    time: input("Time", "datetime-local", { step: 1, required: true }),
  };
  const filters = {
    partition: input("Partition", "number", { min: 0, max: 2 ** 31 - 1, class: "short" }),
    key: input("Key"),
    text: input("Text in key, value or headers", "search"),
  };
  const fields = [start, Object.values(positions), Object.values(filters), h("button", null, "Search")];
  const element = h("form", { class: "bar", role: "search", onsubmit }, fields, extra);

  function offerPosition() {
    for (const [name, field] of Object.entries(positions)) field.hidden = field.disabled = name !== start.value;
  }
  function read() {
    const typed = positions[start.value]?.value;
    const at = start.value === "time" ? new Date(typed).getTime() : typed;
    const partition = position(filters.partition.value);
    return searchOf({ start: start.value, at, partition, key: filters.key.value, text: filters.text.value });
  }
  function show(search) {
    start.value = search.start in STARTS ? search.start : "";
    positions.offset.value = search.start === "offset" ? (search.at ?? "") : "";
    positions.time.value = search.start === "time" && search.at <= LATEST_TIME ? localTime(search.at) : "";
    for (const [name, field] of Object.entries(filters)) field.value = search[name] ?? "";
    offerPosition();
  }
  return { element, read, show };
}

/** Explains an empty list. */
function emptiness(results, isLaterPage) {
  if (results instanceof Tail) return "Waiting for records.";
  if (!results.isDone) return null;
  if (results.found.left || results.warnings.length) return "Nothing was found in the records that were read.";
  if (isLaterPage) return results.isFiltered ? "No further record matches." : "There are no further records.";
  return results.isFiltered ? "No record matches." : "There are no records here. New ones appear with Live switched on.";
}

export function showRecords(place, { name, parameters, signal }) {
  const path = named("#/topics", name);
  let current = parameters;
  /** The `Page` or `Tail` in the list, and what ends its reading. */
  let results = null;
  let reading = new AbortController();
  let locateMatches;
  /** Whether the next change of the URL comes from Search, which reads again even if the search is unchanged. */
  let isSubmitted = false;
  signal.addEventListener("abort", () => reading.abort());

  const addressOf = (record) => address(path, { ...current, record: placeOf(record) });
  // A row can outlive the URL that it was listed for, as when Live is paused, so a click updates its link.
  const link = (record) =>
    h("a", { href: addressOf(record), onclick: (event) => (event.currentTarget.href = addressOf(record)) }, number(record.offset));
  const list = table({
    label: "Records",
    id: placeOf,
    hasOwnLayout: true,
    attributes: (record) => ({ "aria-current": placeOf(record) === current.record ? "true" : null }),
    columns: [
      column("Time", (record) => time(record.timestamp), "time"),
      column("Partition", (record) => number(record.partition), "number"),
      column("Offset", link, "number"),
      column("Key", (record) => matchCell(record, "key", preview(record.key)), "key"),
      column("Value", (record) => matchCell(record, "value", preview(record.value)), "data preview"),
    ],
  });
  const pane = h("aside", { "aria-label": "Record", tabindex: -1, hidden: true });
  list.element.dataset.follow = "true";
  list.element.addEventListener("click", (event) => {
    // A click selects the row, unless the user is selecting text. Enter also moves the focus to the record.
    if (!event.target.closest("a") && getSelection().isCollapsed) event.target.closest("tbody tr")?.querySelector("a").click();
    if (event.isTrusted && event.detail === 0) {
      pane.hidden = false;
      pane.focus({ preventScroll: true });
    }
  });

  const mode = h("span");
  const summary = h("span", { role: "status" });
  const stop = h("button", { type: "button", onclick: () => (results.isStopped = true) }, "Stop");
  const status = h("p", { class: "status" }, mode, summary);
  const state = h("div");
  const failure = h("div");
  const pages = h("nav", { class: "pager", "aria-label": "Pages" });

  const live = h("input", { type: "checkbox", onchange: toggleLive });
  const exportLabel = h("span", null, "Export");
  const exportOutcome = outcome();
  const exportLinks = Object.entries({ csv: "CSV", jsonl: "JSON lines" }).map(([format, text]) =>
    h("a", { "data-action": format, download: "", onclick: (event) => save(event, format) }, text),
  );
  const form = searchForm(
    submit,
    h("label", null, live, "Live"),
    h("span", { class: "export" }, exportLabel, exportLinks, exportOutcome.element),
  );
  form.element.addEventListener("input", showExport);
  const split = h("div", { class: "split" }, h("div", { class: "list" }, status, failure, state, list.element, pages), pane);
  split.addEventListener("keydown", (event) => event.key === "Escape" && pane.querySelector(".close")?.click());
  place.replaceChildren(...heading(name, "Records", signal), form.element, split);

  function submit(event) {
    event.preventDefault();
    const search = form.read();
    isSubmitted = true;
    navigate(address(path, { ...search, live: live.checked && !search.start ? "true" : "" }));
  }

  function toggleLive() {
    if (live.checked) navigate(address(path, { ...form.read(), start: "", at: "", live: "true" }));
    else navigate(address(path, { ...current, live: "paused" }));
  }

  /** Returns whether an export contains the listed records of a tail, rather than all matches of the form's search. */
  const exportsList = () => results instanceof Tail && isSame(form.read(), searchOf(current));

  /** Returns whether an export begins at the page on screen, rather than at the start of an oldest-first search. */
  const exportsFromPage = () => Boolean(current.start && results.beginning) && isSame(form.read(), searchOf(current));

  function exportParameters(format) {
    const listed = exportsList() && { ranges: rangesOf(results.records), topic_id: results.topicId };
    const onwards = exportsFromPage() && { next: results.beginning, topic_id: results.found.topic_id };
    return { ...form.read(), ...listed, ...onwards, format, decoded: "true" };
  }

  function showExport() {
    if (exportsList()) exportLabel.textContent = `Export these ${number(results.records.length)}`;
    else exportLabel.textContent = exportsFromPage() ? "Export from this page" : "Export";
    for (const link of exportLinks) link.href = address(`api/${named("topics", name, "/export")}`, exportParameters(link.dataset.action));
  }

  function save(event, format) {
    event.preventDefault();
    if (!form.element.reportValidity()) return;
    const listedCount = exportsList() ? results.records.length : null;
    const parameters = exportParameters(format);
    const work = (showProgress) => (listedCount === 0 ? "The list is empty." : download(name, parameters, listedCount, showProgress));
    exportOutcome.run(address("", parameters), work);
    if (!isSame(form.read(), searchOf(current))) form.element.requestSubmit();
  }

  function showMode(kind, text) {
    fill(mode, text && h("span", { class: `state ${kind}` }, text));
  }

  function showResults() {
    const empty = results.records.length ? null : emptiness(results, Boolean(current.next));
    const isPauseLost = current.live === "paused" && results instanceof Page;
    locateMatches(results.records);
    list.show(results.records);
    list.element.classList.remove("loading");
    fill(summary, results.summary);
    fill(state, isPauseLost && notices([PAUSE_LOST]), notices(results.warnings), empty && h("p", { class: "empty" }, empty));
    showExport();
  }

  function showPage(search) {
    showResults();
    if (!results.isDone) return stop.isConnected || status.append(stop);
    const [before, after] = search.start ? ["Older records", "Newer records"] : ["Newer records", "Older records"];
    const link = (text, cursor) => h("a", { href: address(path, { ...search, ...cursor }) }, text);
    fill(
      pages,
      current.next && link("First page", {}),
      results.before && link(before, { next: results.before, back: "true" }),
      results.after && link(after, { next: results.after }),
    );
  }

  async function browse(search, signal) {
    results = new Page(search);
    try {
      await results.fill(name, { ...search, next: current.next, back: current.back }, signal, () => showPage(search));
    } catch (error) {
      if (signal.aborted) return;
      list.show(results.records);
      list.element.classList.remove("loading");
      fill(summary, results.found && `${results.summary} (incomplete)`);
      fill(pages);
      report(failure, error);
      failure.append(h("button", { type: "button", onclick: () => start(false) }, "Try again"));
    }
    keepFocus(status, () => stop.remove());
  }

  function follow(search, signal) {
    const show = () => {
      showResults();
      const isComplete = !results.found.unavailable.length && !results.behindCount && !results.notes.size;
      showMode(isComplete ? "good" : "warn", "Live");
    };
    fill(pages);
    results.follow(name, search, { signal, dims: [summary, state, list.element], show, onStale: () => showMode("bad", "Interrupted") });
  }

  /** Shows what the URL asks for. `isSameTail` keeps the records of a tail that is being paused or resumed. */
  function start(isSameTail) {
    const search = searchOf(current);
    reading.abort();
    reading = new AbortController();
    live.checked = current.live === "true";
    locateMatches = matchLocator(search.text, { topic: name, signal: reading.signal, show: () => list.show(results.records) });
    if (isSameTail && !live.checked) {
      locateMatches(results.records);
      showMode("quiet", "Paused");
      return fill(state, notices(results.warnings));
    }
    form.show(search);
    if (isSameTail) return follow(search, reading.signal);

    showMode();
    fill(summary, "Reading…");
    fill(state);
    report(failure, null);
    stop.remove();
    list.element.classList.add("loading");
    if (live.checked) {
      results = new Tail(search);
      follow(search, reading.signal);
    } else {
      browse(search, reading.signal);
    }
    showExport();
  }

  function showChosen() {
    if (current.record) {
      pane.hidden = false;
      return showRecord(pane, { topic: name, place: current.record, close: address(path, { ...current, record: "" }), signal });
    }
    if (pane.contains(document.activeElement)) (list.element.querySelector("[aria-current] a") ?? place).focus();
    pane.hidden = true;
    pane.replaceChildren();
  }

  start(false);
  showChosen();
  return (next) => {
    const previous = current;
    current = next;
    showChosen();
    const isSameSearch = isSame(searchOf(next), searchOf(previous));
    const isSamePage = isSameSearch && next.next === previous.next && next.back === previous.back;
    if (isSamePage && next.live === previous.live && next.record !== previous.record && !isSubmitted) {
      list.show(results.records);
    } else {
      if (!isSamePage && split.getBoundingClientRect().top < 0) split.scrollIntoView();
      const hasTail = results instanceof Tail && results.found !== null;
      start(isSameSearch && hasTail && Boolean(next.live) && next.live !== previous.live);
    }
    isSubmitted = false;
    return true;
  };
}
