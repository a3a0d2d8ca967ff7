// Helpers for creating elements, formatting numbers and times, and calling the API.
//
// All strings are inserted as text nodes, so user-supplied names, keys and values are never parsed as HTML.

/** Creates an element. Strings and numbers among `children` become text, and null and false are skipped. */
export function h(tag, properties, ...children) {
  const element = document.createElement(tag);
  for (const [name, value] of Object.entries(properties ?? {})) {
    if (value === undefined || value === null || value === false) continue;
    if (name.startsWith("on")) element.addEventListener(name.slice(2), value);
    else if (value === true) element.setAttribute(name, "");
    else element.setAttribute(name, value);
  }
  element.append(...children.flat(Infinity).filter((child) => child !== null && child !== false && child !== undefined));
  return element;
}

/** Creates an SVG element. Strings among `children` become text. */
export function svg(tag, attributes, ...children) {
  const element = document.createElementNS("http://www.w3.org/2000/svg", tag);
  for (const [name, value] of Object.entries(attributes)) element.setAttribute(name, value);
  element.append(...children);
  return element;
}

/** Replaces the children of `place`. If the content is unchanged, the old nodes are kept, so that no click is lost. */
export function fill(place, ...children) {
  const fresh = [...h("div", null, children).childNodes];
  const isSame = (node, index) => node.isEqualNode(place.childNodes[index]);
  if (fresh.length !== place.childNodes.length || !fresh.every(isSame)) place.replaceChildren(...fresh);
}

const THIN_SPACE = "\u202f";
const MISSING = "–";
const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });

/** Formats an integer with thin spaces as thousands separators, or a missing value as a dash. */
export function number(value) {
  return value === null || value === undefined ? MISSING : whole.format(value).replaceAll(",", THIN_SPACE);
}

/** Returns a number with its noun: `1 topic`, `2 topics`. */
export function counted(count, one, more = `${one}s`) {
  return `${number(count)} ${count === 1 ? one : more}`;
}

/** Formats a number with two or three significant digits, or as an integer if it is at least 100. */
function short(value) {
  return value >= 100 ? number(value) : String(Number(value.toPrecision(value < 10 ? 2 : 3)));
}

/** Formats a number of bytes. */
export function size(bytes) {
  if (bytes === null || bytes === undefined) return MISSING;
  const units = ["B", "kB", "MB", "GB", "TB", "PB"];
  let unit = 0;
  for (; bytes >= 999.5 && unit < units.length - 1; unit++) bytes /= 1000;
  return `${unit ? short(bytes) : bytes} ${units[unit]}`;
}

/** Formats a number of records per second. */
export function rate(value) {
  return value === null || value === undefined ? MISSING : `${value ? short(value) : 0}/s`;
}

/** Formats a duration in milliseconds with its two largest units. */
export function duration(millis) {
  if (millis === null || millis === undefined) return MISSING;
  if (millis < 1000) return `${Math.round(millis)} ms`;
  if (millis < 60_000) return `${short(millis / 1000)} s`;
  const parts = [
    ["d", 86_400_000],
    ["h", 3_600_000],
    ["min", 60_000],
    ["s", 1000],
  ];
  const first = parts.findIndex(([, length]) => millis >= length);
  const [[large, length], [small, rest]] = parts.slice(first, first + 2);
  const more = Math.floor((millis % length) / rest);
  return `${number(Math.floor(millis / length))} ${large}${more ? ` ${more} ${small}` : ""}`;
}

/** Shows a timestamp in the local time zone, with UTC as its title. */
export function time(millis) {
  const moment = new Date(millis);
  if (millis < 0 || Number.isNaN(moment.getTime())) return h("span", { title: `timestamp ${millis}` }, MISSING);
  const two = (part, width = 2) => String(part).padStart(width, "0");
  const day = [moment.getFullYear(), two(moment.getMonth() + 1), two(moment.getDate())].join("-");
  const clock = [two(moment.getHours()), two(moment.getMinutes()), two(moment.getSeconds())].join(":");
  const iso = moment.toISOString();
  return h("time", { datetime: iso, title: `${iso} (UTC)` }, `${day} ${clock}.${two(moment.getMilliseconds(), 3)}`);
}

/** Returns `path` with a query string. Empty parameters are omitted. */
export function address(path, parameters = {}) {
  const given = Object.entries(parameters).filter(([, value]) => value !== undefined && value !== null && value !== "");
  return given.length ? `${path}?${new URLSearchParams(given)}` : path;
}

/** Returns the API or page path of a named resource, such as a topic or group. */
export function named(kind, name, rest = "") {
  return `${kind}/${encodeURIComponent(name)}${rest}`;
}

/** Sends an API request and returns the parsed response. Throws an error with the server's message on failure. */
export async function api(path, parameters, options = {}) {
  let response;
  try {
    response = await fetch(address(`api/${path}`, parameters), options);
  } catch (error) {
    if (error.name === "AbortError") throw error;
    throw new Error("The console's server does not answer: has it ended?");
  }
  const answer = await response.json().catch(() => null);
  if (!response.ok) throw new Error(answer?.error ?? `The server answered with status ${response.status}.`);
  return answer;
}

/** Sends a POST request to the API. */
export function change(path, body) {
  return api(path, {}, { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) });
}

/** Sleeps for `millis`, or until `signal` aborts. */
function pause(millis, signal) {
  return new Promise((done) => {
    const timer = setTimeout(done, millis);
    signal.addEventListener("abort", () => (clearTimeout(timer), done()), { once: true });
  });
}

/**
 * Calls `work` immediately, again after `first` milliseconds, and then every `millis`, until `signal` aborts. Polling
 * pauses while the page is hidden.
 */
export async function every(millis, signal, work, first = millis) {
  for (let rest = first; !signal.aborted; rest = millis) {
    await work();
    await pause(rest, signal);
    while (document.hidden && !signal.aborted) {
      await new Promise((done) => document.addEventListener("visibilitychange", done, { once: true }));
    }
  }
}

/** Shows `error` in `place`, or clears `place` if `error` is null. */
export function report(place, error) {
  if (error?.name === "AbortError") return;
  place.replaceChildren(...(error ? [h("p", { class: "error", role: "alert" }, error.message)] : []));
}
