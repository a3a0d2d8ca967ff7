// Helpers for creating elements, and for formatting numbers, times and addresses.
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

/** Calls `update`. If that takes the focus out of `place`, focuses the equivalent control, or else the nearest one. */
export function keepFocus(place, update) {
  const focused = document.activeElement;
  const hadFocus = place.contains(focused);
  update();
  if (!hadFocus || place.contains(document.activeElement)) return;

  const label = (element) => element.getAttribute("aria-label") ?? element.textContent;
  const controls = [...place.querySelectorAll("a[href], button, input, select")];
  const target = focused.getAttribute("href");
  const hasSameLabel = (control) => label(control) === label(focused);
  // A link's text may include a state that has changed, but its target stays the same.
  const links = controls.filter((control) => target !== null && control.getAttribute("href") === target);
  const twin = place.contains(focused) ? focused : (links.find(hasSameLabel) ?? controls.find(hasSameLabel) ?? links[0]);
  (twin ?? controls[0] ?? document.getElementById("view")).focus({ preventScroll: true });
}

/** Replaces the children of `place`. If the content is unchanged, the old nodes are kept, so that no click is lost. */
export function fill(place, ...children) {
  keepFocus(place, () => {
    const fresh = [...h("div", null, children).childNodes];
    const isSame = (node, index) => node.isEqualNode(place.childNodes[index]);
    if (fresh.length !== place.childNodes.length || !fresh.every(isSame)) place.replaceChildren(...fresh);
  });
}

/** Shows the facts below a heading, omitting empty ones. */
export function fillFacts(place, facts) {
  fill(place, facts.filter(Boolean).map((fact) => h("span", null, fact)));
}

/** Renders warnings that something is missing from a result. */
export function notices(texts) {
  return texts.map((text) => h("p", { class: "notice" }, text));
}

/** Renders a measured figure, which may be unknown or only a lower bound. `noun` names an unknown figure. */
export function figure(value, format = number, { isPartial = false, noun = "" } = {}) {
  if (value === null || value === undefined || (isPartial && value === 0)) {
    return h("span", { class: "warn" }, `${noun} unknown`.trim());
  }
  return isPartial ? h("span", { class: "warn", title: "Some partitions are unknown" }, `at least ${format(value)}`) : format(value);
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

/** Returns the first few of `items` with their noun: `partitions 1, 2`. */
export function listed(noun, items) {
  const more = items.length > 5 ? ` and ${number(items.length - 5)} more` : "";
  return `${noun}${items.length === 1 ? "" : "s"} ${items.slice(0, 5).join(", ")}${more}`;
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

/** Navigates to `hash`. If that is the current address, shows its view again. */
export function navigate(hash) {
  if (hash === location.hash) dispatchEvent(new Event("hashchange"));
  else location.assign(hash);
}

/** Shows `error` in `place`, or clears `place` if `error` is null. */
export function report(place, error) {
  if (error?.name === "AbortError") return;
  place.replaceChildren(...(error ? [h("p", { class: "error", role: "alert" }, error.message)] : []));
}
