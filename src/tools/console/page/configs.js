// A topic's configs view.

import { change, confirmed, enable, outcome } from "./action.js";
import { fill, h, named } from "./dom.js";
import { api, watch } from "./load.js";
import { column, table } from "./table.js";
import { heading } from "./topics.js";

/** The limits that delete records sooner when they are lowered. -1 means no limit. */
const RETENTION_LIMITS = ["retention.ms", "retention.bytes", "delete.retention.ms", "min.compaction.lag.ms", "max.compaction.lag.ms"];
/** The other configs that can delete records. */
const RETENTION_SWITCHES = ["cleanup.policy", "remote.storage.enable", "remote.log.delete.on.disable", "unclean.leader.election.enable"];

/** Returns whether a change can delete records. A null value is the broker's default, which the page does not know. */
function canDeleteRecords({ name, value: current }, value) {
  if (value !== null && value === current) return false;
  if (!RETENTION_LIMITS.includes(name)) return RETENTION_SWITCHES.includes(name);
  const limit = (text) => (text === "-1" ? Infinity : /^\d+$/.test(text) ? Number(text) : NaN);
  const isRaised = limit(value) >= limit(current);
  return !isRaised;
}

/** Renders text with inline code, marked by backticks or by the `<code>` tags in Apache Kafka's documentation. */
function marked(text) {
  const parts = text.replace(/<\/?code>/g, "`").replace(/<[^>]+>/g, "").split("`");
  return parts.map((part, index) => (index % 2 ? h("code", null, part) : part));
}

/** Shows only the first sentence of a long text, until the user expands it. */
function explained(text) {
  const first = text.length > 200 ? text.match(/^.*?[.:](?=\s)/s)?.[0] : null;
  return first ? h("details", null, h("summary", null, marked(first)), marked(text.slice(first.length))) : marked(text);
}

/** Creates the form of one config. `save` sends a value, or null for the default, and returns false if cancelled. */
function editor(name, save) {
  const field = h("input", { "aria-label": name, spellcheck: "false" });
  const result = outcome();
  let stored = "";
  /** The value that the outcome confirms: null for the default, and undefined if it confirms nothing. */
  let saved;

  async function apply(value) {
    saved = undefined;
    const typed = field.value;
    const isSaved = await save(value);
    // The field follows the cluster again, unless the user has typed something else in the meantime.
    if (field.value === typed) field.value = stored = isSaved && value !== null ? value : stored;
    if (!isSaved) return null;

    saved = value;
    return value === null ? "Reset to the default." : `Set to ${value || "an empty value"}.`;
  }
  const run = (value) => result.run(value, () => apply(value));
  function onsubmit(event) {
    event.preventDefault();
    run(field.value);
  }
  const reset = h("button", { type: "button", "data-action": true, "aria-label": `Reset ${name}`, onclick: () => run(null) }, "Reset");

  /** Shows the config's current value, unless the user has edited the field. */
  function show(config) {
    if (field.value === stored) field.value = config.value ?? "";
    stored = config.value ?? "";
    enable(reset, config.is_own);
    if (saved !== undefined && saved !== (config.is_own ? stored : null)) {
      saved = undefined;
      result.clear();
    }
  }
  const form = h("form", { class: "edit", onsubmit }, field, h("button", { "data-action": true }, "Set"), reset);
  return { element: [form, result.element], show };
}

function readOnly() {
  const element = h("code");
  return { element, show: (config) => (element.textContent = config.value ?? "–") };
}

export function showConfigs(place, { name, signal }) {
  const path = named("topics", name, "/configs");
  /** The value cell of each config, in the order of the first answer, so that a change moves no row. */
  const values = new Map();
  let canChange = null;

  const list = table({
    label: "Configs",
    id: (config) => config.name,
    hasOwnLayout: true,
    attributes: (config) => ({ class: config.is_own ? "own" : null }),
    columns: [
      column("Config", (config) => h("code", null, config.name), "name"),
      { ...column("Value", (config) => values.get(config.name).element, "value"), isFixed: true },
      column("From", (config) => (config.is_own ? "this topic" : "default"), "from"),
      { ...column("What it does", (config) => explained(config.documentation ?? ""), "text wide"), isFixed: true },
    ],
  });
  const hint = h("div");
  place.replaceChildren(...heading(name, "Configs", signal), hint, list.element);

  async function save(key, value) {
    // The listed value may be outdated, and a higher limit than the listed one may be lower than the current one.
    const config = (await api(path, {}, { signal })).find((config) => config.name === key);
    if (canDeleteRecords(config, value)) {
      const target = value === null ? "the broker's default" : value || "an empty value";
      const question = `Change ${key} of topic ${name} from ${config.value} to ${target}? This can permanently delete records.`;
      if (!(await confirmed(question, "Change and allow deletion"))) return false;
    }
    await change(path, { name: key, value });
    await reload();
    return true;
  }

  async function load(signal) {
    canChange ??= (await api("cluster", {}, { signal })).can_change;
    return api(path, {}, { signal });
  }
  function show(configs) {
    const readOnlyHint = "This console is read-only. To edit configs, start it with `--allow-changes`, or `allow_changes=True` in Python.";
    fill(hint, !canChange && h("p", { class: "status" }, marked(readOnlyHint)));
    for (const config of configs) {
      if (!values.has(config.name)) {
        const isEditable = canChange && !config.is_read_only;
        values.set(config.name, isEditable ? editor(config.name, (value) => save(config.name, value)) : readOnly());
      }
      values.get(config.name).show(config);
    }
    const order = [...values.keys()];
    list.show(configs.sort((a, b) => order.indexOf(a.name) - order.indexOf(b.name)));
  }
  const reload = watch({ signal, dims: [list.element], load, show });
}
