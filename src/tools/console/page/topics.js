// The topic list, and a topic's partitions and configs views.

import { address, api, change, counted, duration, every, fill, h, named, number, rate, report, size } from "./dom.js";
import { ROWS, pager, table } from "./table.js";

/** The latest end offset sample of each topic, used to compute write rates. */
const written = new Map();

/** Labels a topic's formatted record count if it is an estimate. */
function estimated(topic, count) {
  return topic.is_estimate ? `about ${count}` : count;
}

/** Returns a topic's write rate in records per second since the previous sample, or null for the first sample. */
function measured({ name, written: end }) {
  const [now, known] = [performance.now(), written.get(name)];
  if (end === null) return null;
  // Samples less than 900 ms apart would give a noisy rate, so reuse the previous one.
  if (known && now - known.at < 900) return known.rate;
  const rate = known && end >= known.end ? (end - known.end) / ((now - known.at) / 1000) : null;
  written.set(name, { at: now, end, rate });
  return rate;
}

/** Renders a topic's count of leaderless or under-replicated partitions. */
function problems({ leaderless, out_of_sync: late }) {
  if (leaderless) return h("span", { class: "state bad" }, `${number(leaderless)} without a leader`);
  return late ? h("span", { class: "state warn" }, `${number(late)} not in sync`) : null;
}

/** Updates the URL's parameters, and returns to the first page of the list. */
export function apply(path, parameters, changes) {
  location.assign(address(`#/${path}`, { ...parameters, page: "", ...changes }));
}

/** Renders a search-as-you-type field. It replaces the history entry, so that Back does not replay each keystroke. */
export function searchField(label, path, current) {
  let timer;
  const field = h("input", {
    type: "search",
    placeholder: label,
    "aria-label": label,
    value: current().search,
    spellcheck: "false",
    oninput: () => {
      clearTimeout(timer);
      const search = () => {
        // The user may have navigated to another view during the debounce delay.
        if (field.isConnected) location.replace(address(`#/${path}`, { ...current(), page: "", search: field.value }));
      };
      timer = setTimeout(search, 200);
    },
  });
  return field;
}

export function showTopics(place, { parameters, signal }) {
  const column = (head, cell, kind = "number", title) => ({ head, cell, kind, title });
  let current = parameters;
  const state = h("div");
  const link = ({ name, is_internal: internal }) =>
    h("a", { href: named("#/topics", name), class: internal && "quiet" }, name);
  const sort = h("button", { type: "button", class: "plain", onclick: () => go({ by_size: current.by_size ? "" : "true" }) });
  const list = table({
    label: "Topics",
    id: (topic) => topic.name,
    columns: [
      column("Topic", link, "name"),
      column("Partitions", (topic) => number(topic.partitions)),
      column("Replicas", (topic) => number(topic.replicas)),
      column("Records", (topic) => estimated(topic, number(topic.records))),
      column("Written", (topic) => rate(topic.rate), "number", "Records per second, now"),
      column(sort, (topic) => size(topic.size), "number", "Of one replica of each partition, with remote records"),
      column("", problems, "wide"),
    ],
  });
  const go = (changes) => apply("topics", current, changes);
  const search = searchField("Search topics", "topics", () => current);
  const internal = h("input", {
    type: "checkbox",
    checked: Boolean(parameters.internal),
    onchange: (event) => go({ internal: event.target.checked ? "true" : "" }),
  });
  const pages = h("div");
  place.replaceChildren(
    h("form", { class: "bar", onsubmit: (event) => event.preventDefault() }, search, h("label", null, internal, "Internal topics")),
    state,
    h("div", { class: "scroll" }, list.element),
    pages,
  );

  async function load() {
    const wanted = current;
    const page = Number(wanted.page ?? 0);
    sort.textContent = current.by_size ? "Size ↓" : "Size";
    sort.title = current.by_size ? "Sort by name" : "Sort by size";
    try {
      const { total, rows } = await api("topics", { ...wanted, rows: ROWS }, { signal });
      // Discard a stale response if the parameters have changed.
      if (wanted !== current) return;
      rows.forEach((topic) => (topic.rate = measured(topic)));
      list.show(rows);
      const none = current.search
        ? "No topic has this text in its name."
        : "There are no topics yet. A producer or `strandline topics create NAME` creates one.";
      state.replaceChildren(...(rows.length ? [] : [h("p", { class: "empty" }, none)]));
      fill(pages, pager(total, page, (page) => address("#/topics", { ...current, page })));
    } catch (error) {
      report(state, error);
    }
  }
  // Poll again after one second, because a rate needs two samples.
  every(3000, signal, load, 1000);
  return (next) => {
    current = next;
    load();
    return true;
  };
}

/** Renders a topic's name, statistics and tabs, and keeps the statistics up to date. */
export function heading(name, view, signal) {
  const facts = h("p", { class: "facts" }, " ");
  const link = (text, rest) =>
    h("a", { href: named("#/topics", name, rest), "aria-current": view === text && "page" }, text);
  const wrong = h("div");
  every(3000, signal, async () => {
    try {
      const topic = await api(named("topics", name), {}, { signal });
      const now = measured(topic);
      const parts = [
        counted(topic.partitions, "partition"),
        counted(topic.replicas, "replica"),
        estimated(topic, counted(topic.records, "record")),
        size(topic.size),
        topic.remote_size && `${size(topic.size - topic.remote_size)} local, ${size(topic.remote_size)} remote`,
        topic.table && `Iceberg table ${topic.table.name}, ${duration(topic.table.lag_ms)} behind`,
        topic.mirror && `mirror of cluster ${topic.mirror[0]}, ${topic.mirror[1]}`,
        now === null ? null : `${rate(now)} written`,
      ];
      facts.replaceChildren(...parts.filter(Boolean).map((part) => h("span", null, part)), problems(topic) ?? "");
      report(wrong, null);
    } catch (error) {
      report(wrong, error);
    }
  }, 1000);
  return [
    h("h1", null, name),
    facts,
    wrong,
    h("nav", { class: "tabs", "aria-label": "Topic" }, link("Records"), link("Partitions", "/partitions"), link("Configs", "/configs")),
  ];
}

export function showPartitions(place, { name, parameters, signal }) {
  const column = (head, cell, kind = "number", title) => ({ head, cell, kind, title });
  const page = Number(parameters.page ?? 0);
  const state = h("div");
  const replicas = ({ replicas, isr }) =>
    replicas.map((id, index) => [
      index ? " " : "",
      isr.includes(id) ? `${id}` : h("span", { class: "state warn", title: "This replica is not in sync" }, id),
    ]);
  const list = table({
    label: "Partitions",
    id: (row) => row.partition,
    columns: [
      column("Partition", (row) =>
        h("a", { href: address(named("#/topics", name), { partition: row.partition }) }, row.partition),
      ),
      column("Leader", (row) => row.leader ?? h("span", { class: "state bad" }, "none")),
      column("Epoch", (row) => number(row.leader_epoch), "number", "Leader epoch"),
      column("Replicas", replicas, "", "The preferred leader first"),
      column("Start", (row) => number(row.start), "number", "Offset of the first record"),
      column("End", (row) => number(row.end), "number", "Offset after the last record"),
      column("Records", (row) => number(row.end === null || row.start === null ? null : row.end - row.start)),
      column("Size", (row) => size(row.size)),
      column("", () => "", "wide"),
    ],
  });
  const pages = h("div");
  place.replaceChildren(...heading(name, "Partitions", signal), state, h("div", { class: "scroll" }, list.element), pages);
  every(3000, signal, async () => {
    try {
      const { total, rows } = await api(named("topics", name, "/partitions"), { page, rows: ROWS }, { signal });
      list.show(rows);
      report(state, null);
      fill(pages, pager(total, page, (page) => address(named("#/topics", name, "/partitions"), { page })));
    } catch (error) {
      report(state, error);
    }
  });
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

export function showConfigs(place, { name, signal }) {
  const state = h("div");
  const path = named("topics", name, "/configs");
  let canChange = false;

  async function set(config, value) {
    try {
      await change(path, { name: config, value });
      await load();
    } catch (error) {
      report(state, error);
    }
  }
  function editor(config) {
    const field = h("input", { name: "value", value: config.value, "aria-label": config.name, spellcheck: "false" });
    const submit = (event) => {
      event.preventDefault();
      set(config.name, field.value);
    };
    const reset = h("button", { type: "button", onclick: () => set(config.name, null) }, "Reset");
    return h("form", { class: "edit", onsubmit: submit }, field, h("button", null, "Set"), config.is_own && reset);
  }
  const list = table({
    label: "Configs",
    id: (config) => config.name,
    attributes: (config) => ({ class: config.is_own ? "own" : null }),
    columns: [
      { head: "Config", kind: "name", cell: (config) => h("code", null, config.name) },
      {
        head: "Value",
        kind: "value",
        cell: (config) => (canChange && !config.is_read_only ? editor(config) : h("code", null, config.value ?? "–")),
      },
      { head: "From", cell: (config) => (config.is_own ? "this topic" : "default") },
      { head: "What it does", kind: "text wide", cell: (config) => explained(config.documentation ?? "") },
    ],
  });
  async function load() {
    try {
      canChange = (await api("cluster", {}, { signal })).can_change;
      list.show(await api(path, {}, { signal }));
      report(state, null);
    } catch (error) {
      report(state, error);
    }
  }
  place.replaceChildren(...heading(name, "Configs", signal), state, h("div", { class: "scroll" }, list.element));
  load();
}
