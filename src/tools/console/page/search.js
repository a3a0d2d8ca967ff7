// Reads a topic's records: one page of a search, or a live tail. Both report everything that they skip.

import { counted, listed, named, number } from "./dom.js";
import { ROWS } from "./list.js";
import { api, clickEnded, watch } from "./load.js";

/** The maximum number of records that a live tail keeps. */
const MOST_LIVE = 500;
/** An unfiltered tail that is this many records behind skips to the newest ones. */
const MOST_BEHIND = 5000;
/** A longer cursor is sent in the request body, because it might not fit in a URL. */
const LONGEST_CURSOR = 2000;

export const placeOf = (record) => `${record.partition}:${record.offset}`;

function read(topic, { next, ...search }, signal) {
  const path = named("topics", topic, "/records");
  const options = { signal, timeout: 30_000 };
  if (next?.length > LONGEST_CURSOR) return api(path, search, { ...options, method: "POST", body: next });
  return api(path, { ...search, next }, options);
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
    this.found = found;
  }

  get size() {
    return this.isFiltered ? counted(this.records.length, "match", "matches") : counted(this.records.length, "record");
  }

  /** The reasons that matching records may be missing from the list. */
  get warnings() {
    const { unavailable, open_transactions: open } = this.found;
    return [
      unavailable.length > 0 && `No leader answers for ${listed("partition", unavailable)}, whose records are missing.`,
      open.length > 0 && `An open transaction hides the newest records of ${listed("partition", open)}. Find shows them.`,
      this.aborted > 0 && `Skipped ${counted(this.aborted, "record")} of aborted transactions. Find shows them.`,
      this.tooOld > 0 && `Skipped ${counted(this.tooOld, "record")} written later with an earlier timestamp.`,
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
      this.records = search.back ? [...found.records.reverse(), ...this.records] : [...this.records, ...found.records];
      [this.before, this.after] = search.back ? [next, origin] : [origin, next];
      this.isDone = next === null || this.records.length >= ROWS || this.isStopped;
      show();
    }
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
