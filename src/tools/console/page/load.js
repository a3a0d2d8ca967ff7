// How every view loads data: with a timeout, and with a warning as soon as what it shows is no longer current.

import { address, duration, fill, h } from "./dom.js";

/** The default timeout of a request, in milliseconds. */
const TIMEOUT = 15_000;
/** How many milliseconds a refresh may be overdue before its figures count as stale. */
const GRACE = 4000;

/** Sends an API request, and returns the response once its status is known. Throws the server's message on failure. */
export async function request(path, parameters, { signal, timeout = TIMEOUT, read = (response) => response, ...options } = {}) {
  const timer = new AbortController();
  const timerId = setTimeout(() => timer.abort(), timeout);
  let failure;
  let status;
  try {
    const signals = AbortSignal.any([timer.signal, signal].filter(Boolean));
    const response = await fetch(address(`api/${path}`, parameters), { ...options, signal: signals });
    if (response.ok) return await read(response);
    status = response.status;
    const answer = await response.json().catch(() => null);
    failure = answer?.error ?? `The server answered with status ${response.status}.`;
  } catch (error) {
    if (signal?.aborted) throw error;
    const late = `No answer within ${duration(timeout)}: a broker, the schema registry or the console's server is not responding.`;
    failure = timer.signal.aborted ? late : "The console's server cannot be reached.";
  } finally {
    clearTimeout(timerId);
  }
  throw Object.assign(new Error(failure), { status });
}

/** Sends an API request, and returns the parsed response. */
export function api(path, parameters, options) {
  return request(path, parameters, { ...options, read: (response) => response.json() });
}

let press = null;
addEventListener("pointerdown", () => {
  press = new Promise((done) => {
    // The click event follows in the same task. A context menu swallows the release.
    addEventListener("pointerup", () => setTimeout(done), { once: true });
    setTimeout(done, 1500);
  });
});

/** Waits for the end of a click. Moving a row between the press and the release would lose the click. */
export const clickEnded = () => press;

/** The state of each running `watch`. */
const sources = new Set();
/** When the cluster's own metadata was last current, or null if it still is. */
let metadataAt = null;

/** Marks all figures as stale while no broker has current metadata. */
export function setMetadataAge(millis) {
  metadataAt = millis === null ? null : Date.now() - millis;
}

/** Dims the figures of every stale source, and explains why in the banner. */
function showFreshness() {
  const now = Date.now();
  const reasons = new Set();
  let oldest = null;
  let isWaiting = false;
  for (const source of sources) {
    // A frozen broker slows every refresh, so a refresh is due only after as long as the previous one took.
    const dueAt = source.loadedAt === null ? source.startedAt : source.loadedAt + source.every + source.loadMillis;
    const isLate = source.error !== null || now > dueAt + GRACE;
    const isStale = isLate || (metadataAt !== null && source.dims.length > 0);
    if (source.error) reasons.add(source.error.message);
    if (isStale && source.loadedAt !== null && source.dims.length > 0) {
      oldest = Math.max(oldest, now - Math.min(source.loadedAt, metadataAt ?? now));
    }
    isWaiting ||= isLate;

    for (const element of source.dims) element.classList.toggle("stale", isStale);
    if (isLate) source.onStale?.({ hasFailed: source.error !== null });
  }

  if (metadataAt !== null) reasons.add("No broker has current metadata.");
  if (isWaiting && !reasons.size) reasons.add("Waiting for an answer.");
  const [age, reason] = document.getElementById("stale").children;
  age.textContent = oldest === null ? "" : `Not current: the dimmed figures are ${duration(Math.ceil(oldest / 1000) * 1000)} old.`;
  fill(reason, [...reasons].map((text) => h("span", null, text)));
  age.parentElement.hidden = !reasons.size;
}

/** Keeps the sticky banner from covering the focused element. */
function avoidBanner([{ target: banner }]) {
  const height = banner.offsetHeight;
  document.documentElement.style.scrollPaddingTop = height ? `${height + 8}px` : "";
  const focused = document.activeElement;
  const { top, bottom } = focused.getBoundingClientRect();
  if (focused.matches("main *") && !focused.closest("aside") && top < height && bottom > 0) focused.scrollIntoView({ block: "nearest" });
}
new ResizeObserver(avoidBanner).observe(document.getElementById("stale"));
setInterval(showFreshness, 1000);

/**
 * Calls `show(await load(signal))` now and then `every` milliseconds, until `signal` aborts. `delay` may shorten the
 * next pause. While loading fails or is overdue, the elements in `dims` are dimmed and `onStale` is called every second.
 * Polling pauses while the page is hidden. Returns a function that reloads immediately.
 */
export function watch({ signal, every = 3000, delay = () => every, dims, load, show, onStale }) {
  const source = { every, dims, onStale, startedAt: Date.now(), loadedAt: null, loadMillis: 0, error: null };
  let latest = null;
  let timer;

  async function reload() {
    if (signal.aborted) return;
    clearTimeout(timer);
    latest?.abort();
    const round = (latest = new AbortController());
    const requestedAt = Date.now();
    try {
      const answer = await load(round.signal);
      await clickEnded();
      if (round.signal.aborted) return;
      show(answer);
      source.loadedAt = Date.now();
      source.loadMillis = source.loadedAt - requestedAt;
      source.error = null;
    } catch (error) {
      if (round.signal.aborted) return;
      source.error = error;
    }
    showFreshness();
    timer = setTimeout(() => document.hidden || reload(), source.error ? every : delay());
  }

  sources.add(source);
  document.addEventListener("visibilitychange", () => document.hidden || reload(), { signal });
  signal.addEventListener("abort", () => {
    clearTimeout(timer);
    latest.abort();
    sources.delete(source);
    for (const element of dims) element.classList.remove("stale");
    showFreshness();
  });
  reload();
  return reload;
}
