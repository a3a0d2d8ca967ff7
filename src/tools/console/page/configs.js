// A topic's configs view.

import { change, enable, outcome } from "./action.js";
import { h, named } from "./dom.js";
import { api, watch } from "./load.js";
import { column, table } from "./table.js";
import { heading } from "./topics.js";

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

/** Creates the form of one config. `save` sends a value, or null for the default. */
function editor(name, save) {
  const field = h("input", { "aria-label": name, spellcheck: "false" });
  const result = outcome();
  let stored = "";

  function onsubmit(event) {
    event.preventDefault();
    const value = field.value;
    result.run(value, async () => {
      await save(value);
      return `Set to ${value || "an empty value"}.`;
    });
  }
  async function restoreDefault() {
    field.value = stored;
    await save(null);
    return "Reset to the default.";
  }
  const reset = h("button", { type: "button", "data-action": true, onclick: () => result.run(null, restoreDefault) }, "Reset");

  /** Shows the config's current value, unless the user has edited the field. */
  function show(config) {
    if (field.value === stored) field.value = config.value ?? "";
    stored = config.value ?? "";
    enable(reset, config.is_own);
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
    attributes: (config) => ({ class: config.is_own ? "own" : null }),
    columns: [
      column("Config", (config) => h("code", null, config.name), "name"),
      { ...column("Value", (config) => values.get(config.name).element, "value"), isFixed: true },
      column("From", (config) => (config.is_own ? "this topic" : "default"), "from"),
      { ...column("What it does", (config) => explained(config.documentation ?? ""), "text wide"), isFixed: true },
    ],
  });
  place.replaceChildren(...heading(name, "Configs", signal), list.element);

  async function load(signal) {
    canChange ??= (await api("cluster", {}, { signal })).can_change;
    return api(path, {}, { signal });
  }
  function show(configs) {
    for (const config of configs) {
      const save = (value) => change(path, { name: config.name, value }).then(reload);
      if (!values.has(config.name)) values.set(config.name, canChange && !config.is_read_only ? editor(config.name, save) : readOnly());
      values.get(config.name).show(config);
    }
    const order = [...values.keys()];
    list.show(configs.sort((a, b) => order.indexOf(a.name) - order.indexOf(b.name)));
  }
  const reload = watch({ signal, dims: [list.element], load, show });
}
