// Reads a topic's records: one page of a search, or a live tail. Both report everything that they skip.
// Also locates the search text in a record, so that every list shows why the record matches.

import { counted, h, listed, named, number } from "./dom.js";
import { ROWS } from "./list.js";
import { api, clickEnded, watch } from "./load.js";
import { decodingProblem } from "./record.js";

/** The maximum number of records that a live tail keeps. */
const MOST_LIVE = 500;
/** An unfiltered tail that is this many records behind skips to the newest ones. */
const MOST_BEHIND = 5000;
/** A longer cursor is sent in the request body, because it might not fit in a URL. */
const LONGEST_CURSOR = 2000;
/** How many characters an excerpt shows before and after a match. */
const EXCERPT_BEFORE = 30;
const EXCERPT_AFTER = 120;

export const placeOf = (record) => `${record.partition}:${record.offset}`;

function read(topic, { next, ...search }, signal) {
  const path = named("topics", topic, "/records");
  const options = { signal, timeout: 30_000 };
  if (next?.length > LONGEST_CURSOR) return api(path, search, { ...options, method: "POST", body: next });
  return api(path, { ...search, next }, options);
}

/** Returns a key, value or header as text. Find returns strings, and the other APIs return objects. */
const textOf = (data) => (typeof data === "string" ? data : (data?.text ?? atob(data?.base64 ?? "")));

/** Replaces JSON escapes with their characters, as the server does in lists. */
const unescaped = (text) => text.replace(/\\u([\da-f]{4})/gi, (_, code) => String.fromCharCode(parseInt(code, 16))).replaceAll("\\/", "/");

/** Returns the text before a match, the match, and the text after it, or null if `data` does not match. */
function excerptOf(data, pattern) {
  const text = textOf(data);
  const match = pattern.exec(text) ?? pattern.exec(unescaped(text));
  if (!match) return null;
  const { input, index } = match;
  const end = index + match[0].length;
  const before = `${index > EXCERPT_BEFORE ? "…" : ""}${input.slice(Math.max(0, index - EXCERPT_BEFORE), index)}`;
  const after = `${input.slice(end, end + EXCERPT_AFTER)}${input.length > end + EXCERPT_AFTER ? "…" : ""}`;
  return [before, match[0], after];
}

/** Returns excerpts of a record's key and value, or else of a header. Returns null if none of them matches. */
function locate(record, pattern) {
  const key = excerptOf(record.key, pattern);
  const value = excerptOf(record.value, pattern);
  if (key || value) return { key, value };
  for (const [name, data] of record.headers) {
    const inName = excerptOf(name, pattern);
    const inData = excerptOf(data, pattern);
    if (inName || inData) return { header: [inName ?? [textOf(name)], inData ?? [textOf(data).slice(0, EXCERPT_AFTER)]] };
  }
  return null;
}

/**
 * Returns a function that sets `match` on listed records. A list contains only the beginning of each record, so a later
 * match requires loading the record. Those requests run one at a time, and `show` is called after each.
 */
export function matchLocator(text, { topic, signal, show }) {
  if (!text) return () => {};
  const pattern = new RegExp(text.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"), "iu");
  let listedRecords = [];
  let isLoading = false;

  async function loadMissing() {
    isLoading = true;
    for (let record; !signal.aborted && (record = listedRecords.find((record) => record.match === null)); ) {
      const { partition, offset } = record;
      // If this fails, the row keeps its preview, and opening the record reports the error.
      const whole = await api(named("topics", record.topic ?? topic, "/record"), { partition, offset }, { signal }).catch(() => null);
      await clickEnded();
      if (signal.aborted) return;
      record.match = (whole && locate(whole, pattern)) ?? {};
      show();
    }
    isLoading = false;
  }
  return (records) => {
    listedRecords = records;
    for (const record of records) record.match ??= locate(record, pattern);
    if (!isLoading) loadMissing();
  };
}

/** Renders the cell of a record's `key` or `value`: the excerpt with the match if there is one, or else `preview`. */
export function matchCell({ match }, part, preview) {
  const marked = ([before, found, after]) => [before, found && h("mark", null, found), after];
  const header = part === "value" && match?.header;
  return [
    header && h("div", { class: "excerpt" }, h("span", { class: "quiet" }, "header "), marked(header[0]), ": ", marked(header[1])),
    match?.[part] ? h("div", { class: "excerpt" }, marked(match[part])) : preview,
  ];
}

/** The records and the omissions of a search's responses. */
class Results {
  records = [];
  searched = 0;
  aborted = 0;
  tooOld = 0;
  notes = new Set();
  /** The latest response. */
  found = null;

  constructor(search) {
    this.isFiltered = Boolean(search.key || search.text);
  }

  count(found) {
    this.searched += found.searched;
    this.aborted += found.aborted;
    this.tooOld += found.too_old;
    for (const note of found.notes) this.notes.add(note);
    // After a registry failure, the server's note explains the undecoded values.
    const hasRegistryFailed = found.notes.some((note) => note.startsWith("Records are shown without their schemas"));
    if (!hasRegistryFailed) for (const record of found.records) record.problem = decodingProblem(record);
    this.found = found;
  }

  get size() {
    return this.isFiltered ? counted(this.records.length, "match", "matches") : counted(this.records.length, "record");
  }

  /** The reasons that matching records may be missing from the list. */
  get warnings() {
    const { unavailable, open_transactions: open } = this.found;
    const problems = this.records.map((record) => record.problem).filter(Boolean);
    const reasons = [...new Set(problems)].slice(0, 3).map((reason) => reason.replace(/\.?$/, "."));
    return [
      unavailable.length > 0 && `No leader answers for ${listed("partition", unavailable)}, whose records are missing.`,
      open.length > 0 && `An open transaction hides the newest records of ${listed("partition", open)}. Find shows them.`,
      this.aborted > 0 && `Skipped ${counted(this.aborted, "record")} of aborted transactions. Find shows them.`,
      this.tooOld > 0 && `Skipped ${counted(this.tooOld, "record")} written later with an earlier timestamp.`,
      problems.length > 0 && `Showing the raw bytes of ${counted(problems.length, "value")} with a schema ID. ${reasons.join(" ")}`,
      ...this.notes,
    ].filter(Boolean);
  }
}

/** One page of a search. */
export class Page extends Results {
  isStopped = false;
  isDone = false;
  /** The cursors of the adjacent pages, in the search's own direction. Null if there is no such page. */
  before = null;
  after = null;
  /** The cursor at which the page begins. */
  beginning = null;

  /** Reads until the page is full, and calls `show` after each response. */
  async fill(topic, search, signal, show) {
    let next = search.next;
    let origin;
    while (!this.isDone) {
      const found = await read(topic, { ...search, next, rows: ROWS - this.records.length }, signal);
      await clickEnded();
      signal.throwIfAborted();

      if (this.found === null) origin = found.has_previous ? found.previous : null;
      this.count(found);
      next = found.left ? found.next : null;
      // A cursor of zeros precedes every record.
      this.beginning = search.back ? (next ?? `${found.topic_id}~0`) : search.next;
      this.records = search.back ? [...found.records.reverse(), ...this.records] : [...this.records, ...found.records];
      [this.before, this.after] = search.back ? [next, origin] : [origin, next];
      this.isDone = next === null || this.isStopped || (this.records.length >= ROWS && !search.back);
      show();
      if (!this.isDone && this.records.length >= ROWS) await this.checkBefore(topic, search, signal, show);
    }
  }

  /** Drops the link to the previous page if only mismatches and transaction markers precede this page. */
  async checkBefore(topic, search, signal, show) {
    let next = this.before;
    while (!this.isStopped) {
      const found = await read(topic, { ...search, next, rows: 1 }, signal);
      if (found.records.length || found.unavailable.length) break;
      if (!found.left) {
        this.before = null;
        this.found.left = 0;
        break;
      }
      next = found.next;
    }
    await clickEnded();
    signal.throwIfAborted();
    this.isDone = true;
    show();
  }

  get summary() {
    const { left } = this.found;
    if (this.isFiltered || !this.isDone) {
      return `${this.size} in ${counted(this.searched, "record")}${left ? `, ${number(left)} left` : ""}`;
    }
    return this.records.length ? `${this.size}${left ? `, ${number(left)} more` : ""}` : "";
  }
}

/** A live tail, newest record first. It can be paused, and then resumes where it was. */
export class Tail extends Results {
  /** The cursors after the newest and before the oldest record that was read. */
  newer = null;
  older = null;
  olderCount = 0;
  behindCount = 0;
  droppedCount = 0;
  topicId = null;

  /** Follows the topic until `signal` aborts, and calls `show` after each poll. */
  follow(topic, search, { signal, dims, show, onStale }) {
    const needsOlder = () => this.older !== null && this.records.length < ROWS;
    const load = async (signal) => {
      if (this.newer === null || (!this.isFiltered && this.behindCount > MOST_BEHIND)) {
        return { newest: await read(topic, { ...search, rows: ROWS }, signal) };
      }
      const rows = ROWS - this.records.length;
      const older = needsOlder() && (await read(topic, { ...search, next: this.older, rows }, signal));
      return { older, newer: await read(topic, { ...search, start: "end", next: this.newer, rows: MOST_LIVE }, signal) };
    };
    const add = ({ newest, older, newer }) => {
      if (newest) this.restart(newest);
      if (older) this.addOlder(older);
      if (newer) this.addNewer(newer);
      show();
    };
    watch({ signal, dims, onStale, every: 1000, delay: () => (this.behindCount || needsOlder() ? 0 : 1000), load, show: add });
  }

  restart(found) {
    if (this.newer !== null) this.notes.add("Records arrived faster than they could be listed, so Live skipped ahead.");
    Object.assign(this, { records: [], newer: found.previous, topicId: found.topic_id, behindCount: 0, droppedCount: 0 });
    this.addOlder(found);
  }

  addOlder(found) {
    this.count(found);
    this.records.push(...found.records);
    this.older = found.next;
    this.olderCount = found.left;
  }

  addNewer(found) {
    if (found.topic_id !== this.topicId) {
      Object.assign(this, { records: [], older: null, olderCount: 0, droppedCount: 0, topicId: found.topic_id });
    }
    this.count(found);
    this.newer = found.next;
    this.behindCount = found.left;

    const places = new Set(found.records.map(placeOf));
    this.records = [...found.records.reverse(), ...this.records.filter((record) => !places.has(placeOf(record)))];
    this.droppedCount += this.records.splice(MOST_LIVE).length;
  }

  get summary() {
    const older = this.isFiltered ? "not searched" : "not listed";
    return [
      this.size,
      this.behindCount > 0 && `${counted(this.behindCount, "newer record")} to read`,
      this.olderCount > 0 && `${counted(this.olderCount, "older record")} ${older}`,
    ]
      .filter(Boolean)
      .join(", ");
  }

  get warnings() {
    const dropped = `Live keeps the newest ${MOST_LIVE} records, and has dropped ${number(this.droppedCount)}.`;
    return this.droppedCount ? [...super.warnings, dropped] : super.warnings;
  }
}
