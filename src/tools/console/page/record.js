// The record detail pane: key, headers and value, shown as a JSON tree, text or a hex dump.

import { address, counted, h, keepFocus, named, notices, number, report, size, time } from "./dom.js";
import { api, request } from "./load.js";

/** How many children of a JSON value to show at a time. `BYTE_ROWS` is the same limit for hex dump rows. */
const CHILDREN = 200;
const BYTE_ROWS = 64;
/** JSON values smaller than this many bytes start fully expanded. */
const SMALL = 4000;
/** The size in bytes of the largest value that the server decodes with its schema. */
const MOST_DECODED = 1 << 20;

/** Why a `read_committed` consumer does not receive a record. */
const HIDDEN = {
  aborted: "This record's transaction was aborted.",
  pending: "This record is in, or after, a transaction that is still open.",
};

/** A JSON number kept as its source text, because JavaScript would round large numbers. */
class Digits {
  constructor(source) {
    this.source = source;
  }
}

/** Parses JSON, or returns undefined if the text is not JSON. */
function parse(text) {
  try {
    return JSON.parse(text, (_, value, context) =>
      typeof value === "number" && context?.source ? new Digits(context.source) : value,
    );
  } catch {
    return undefined;
  }
}

function leaf(value) {
  if (value instanceof Digits) return h("span", { class: "digits" }, value.source);
  const kind = value === null ? "null" : typeof value;
  return h("span", { class: kind === "string" ? "string" : "digits" }, JSON.stringify(value));
}

/** Renders a JSON value as a tree with `open` levels expanded. Children are rendered when their parent is expanded. */
function tree(name, value, open) {
  const label = name === null ? null : [h("span", { class: "name" }, name), ": "];
  if (value === null || typeof value !== "object" || value instanceof Digits) {
    return h("div", { class: "leaf" }, label, leaf(value));
  }
  const isList = Array.isArray(value);
  const names = Object.keys(value);
  const count = isList ? counted(names.length, "item") : counted(names.length, "field");
  const children = h("div", { class: "children" });
  let shown = 0;
  const more = () => {
    const next = names.slice(shown, (shown += CHILDREN));
    const left = names.length - shown;
    keepFocus(children, () => {
      children.querySelector(":scope > button")?.remove();
      children.append(...next.map((name) => tree(name, value[name], open - 1)));
      if (left > 0) children.append(h("button", { type: "button", onclick: more }, `Show more of ${number(left)}`));
    });
  };
  const opened = () => shown || more();
  const isOpen = open > 0;
  if (isOpen) more();
  return h("details", { open: isOpen, ontoggle: opened }, h("summary", null, label, h("span", { class: "count" }, count)), children);
}

/** Renders a hex dump with 16 bytes per row. */
function dump(bytes) {
  const place = h("pre", { class: "dump" });
  let at = 0;
  const row = (start) => {
    const part = Array.from(bytes.subarray(start, start + 16));
    const digits = part.map((byte) => byte.toString(16).padStart(2, "0")).join(" ");
    const characters = part.map((byte) => (byte >= 32 && byte < 127 ? String.fromCharCode(byte) : "·")).join("");
    return `${start.toString(16).padStart(6, "0")}  ${digits.padEnd(47)}  ${characters}\n`;
  };
  const more = () => {
    const rows = [];
    for (const end = at + BYTE_ROWS * 16; at < Math.min(end, bytes.length); at += 16) rows.push(row(at));
    keepFocus(place, () => {
      place.querySelector("button")?.remove();
      place.append(rows.join(""));
      if (at < bytes.length) place.append(h("button", { type: "button", onclick: more }, "Show more"));
    });
  };
  more();
  return place;
}

/** Returns whether a string contains control characters, which suggests binary data such as an encoded number. */
export const isBinary = (text) => /[\0-\x08\x0e-\x1f]/.test(text);

/** Returns whether data begins like a schema registry payload: a zero byte, then a 4-byte schema ID other than 0. */
export function hasSchemaId({ text, base64 }) {
  return /^\0(?!\0{4}).{4}/s.test(text ?? atob(base64.slice(0, 8)));
}

/** Explains why a record's value is shown as bytes although it seems to have a schema. Returns null otherwise. */
export function decodingProblem({ value, schema, problem }) {
  if (problem) return problem;
  if (schema || value === null || !hasSchemaId(value)) return null;
  if (value.size > MOST_DECODED) return "Values larger than 1 MiB are not decoded.";
  return "To decode Avro and Protobuf, start the console with --schema-registry URL.";
}

/** Fetches the raw bytes of a key or value that was decoded to JSON, and renders them as a hex dump. */
function loaded({ path, parameters }) {
  const place = h("div");
  request(path, parameters, { read: (response) => response.arrayBuffer() })
    .then((bytes) => place.replaceChildren(dump(new Uint8Array(bytes))))
    .catch((error) => report(place, error));
  return place;
}

function bytesOf(data) {
  return data.base64 === undefined
    ? new TextEncoder().encode(data.text)
    : Uint8Array.from(atob(data.base64), (character) => character.charCodeAt(0));
}

/** Renders a key or value with Tree, Text and Bytes tabs. `schema` is set if the data was decoded to JSON. */
function content(name, data, file, schema) {
  const head = h("h3", null, schema ? `${name} (${schema})` : name);
  if (data === null) return h("section", null, head, h("p", { class: "null" }, "null"));
  const json = data.text === undefined || data.is_cut ? undefined : parse(data.text);
  const isTree = json !== null && typeof json === "object" && !(json instanceof Digits);
  const forms = {
    ...(isTree && { Tree: () => h("div", { class: "tree" }, tree(null, json, data.size < SMALL ? 20 : 1)) }),
    ...(data.text !== undefined && { Text: () => h("pre", { class: "wrapped" }, data.text) }),
    Bytes: () => (schema ? loaded(file) : dump(bytesOf(data))),
  };
  const place = h("div");
  const buttons = Object.keys(forms).map((form) =>
    h("button", { type: "button", "aria-pressed": "false", onclick: () => choose(form) }, form),
  );
  const choose = (form) => {
    buttons.forEach((button) => button.setAttribute("aria-pressed", button.textContent === form));
    place.replaceChildren(forms[form]());
  };
  choose(data.text !== undefined && isBinary(data.text) ? "Bytes" : Object.keys(forms)[0]);
  const cut = data.is_cut && h("p", { class: "status" }, `The first ${size(1 << 20)} of ${size(data.size)}.`);
  const save = h("a", { href: address(`api/${file.path}`, file.parameters), download: "" }, "Save");
  return h("section", null, h("div", { class: "forms" }, head, h("span", { class: "count" }, size(data.size)), buttons, save), cut, place);
}

function headersOf(headers) {
  if (!headers.length) return null;
  const text = (data) => (data === null ? h("span", { class: "null" }, "null") : (data.text ?? `base64: ${data.base64}`));
  const rows = headers.map(([key, value]) => h("tr", null, h("th", { scope: "row" }, text(key)), h("td", null, text(value))));
  return h("section", null, h("h3", null, "Headers"), h("table", { class: "headers" }, h("tbody", null, rows)));
}

/** Loads the record at `place` (`partition:offset`) and shows it in `pane`. */
export async function showRecord(pane, { topic, place, close, signal }) {
  const [partition, offset] = place.split(":");
  const path = named("topics", topic, "/record");
  const file = (part) => ({ path, parameters: { partition, offset, part } });
  const head = h(
    "div",
    { class: "title" },
    h("h2", null, `Partition ${partition}, offset ${number(offset)}`),
    h("a", { href: close, class: "close", "aria-label": "Close the record" }, "Close"),
  );
  keepFocus(pane, () => pane.replaceChildren(head));
  try {
    const record = await api(path, { partition, offset }, { signal });
    // The user may have selected another record while this one was loading.
    if (!head.isConnected) return;
    const key = record.key !== null && content("Key", record.key, file("key"), record.key_schema);
    const reason = decodingProblem(record);
    const problem = reason && h("p", { class: "status" }, `Shown without its schema. ${reason}`);
    const value = content("Value", record.value, file("value"), record.schema);
    const when = h("p", { class: "facts" }, time(record.timestamp));
    const hidden = notices([HIDDEN[record.transaction]].filter(Boolean));
    pane.append(when, ...hidden, ...[key, headersOf(record.headers), value, problem].filter(Boolean));
  } catch (error) {
    const wrong = h("div");
    report(wrong, error);
    if (head.isConnected) pane.append(wrong);
  }
}
