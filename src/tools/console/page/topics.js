// The topic list, and a topic's heading and partitions view.

import { address, counted, duration, figure, fillFacts, h, named, number, rate, size } from "./dom.js";
import { pagedList, sortable } from "./list.js";
import { api, watch } from "./load.js";
import { column, table } from "./table.js";

/** The latest end offset sample of each topic, used to compute write rates. */
const written = new Map();

/** Renders a topic's record count, which may be an estimate. */
function recordCount(topic, format, noun) {
  const estimated = (count) => (topic.is_estimate ? `about ${format(count)}` : format(count));
  return figure(topic.records, estimated, { isPartial: topic.is_partial, noun });
}

const sizeOf = (topic, noun) => figure(topic.size, size, { isPartial: topic.is_size_partial, noun });

/** Returns the delays between polls. The first is short, because a rate needs two samples. */
function ratePolling() {
  const delays = [1000];
  return () => delays.pop() ?? 3000;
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

/** Renders a link to a topic's leaderless or under-replicated partitions. */
function problems({ name, leaderless, out_of_sync: late }) {
  const href = address(named("#/topics", name, "/partitions"), { unhealthy: true });
  if (leaderless) return h("a", { class: "state bad", href }, `${number(leaderless)} without a leader`);
  return late ? h("a", { class: "state warn", href }, `${number(late)} not in sync`) : null;
}

function emptiness({ search, unhealthy }) {
  if (unhealthy) return `No topic ${search ? "with this text in its name " : ""}has an unhealthy partition.`;
  if (search) return "No topic has this text in its name.";
  return "There are no topics yet. A producer or `strandline topics create NAME` creates one.";
}

export function showTopics(place, view) {
  const link = ({ name, is_internal: internal }) =>
    h("a", { href: named("#/topics", name), class: internal && "quiet" }, name);
  const list = table({
    label: "Topics",
    id: (topic) => topic.name,
    columns: [
      column("Topic", link, "name"),
      column("Partitions", (topic) => number(topic.partitions), "number"),
      column("Replicas", (topic) => number(topic.replicas), "number"),
      column("Records", (topic) => recordCount(topic, number), "number"),
      column("Written", (topic) => rate(measured(topic)), "number", "Records per second, now"),
      column(sortable("Size", "by_size"), sizeOf, "number", "Of one replica of each partition, with remote records"),
      column("", problems, "wide"),
    ],
  });
  const { element, update } = pagedList(view, {
    list,
    search: "Search topics",
    checkboxes: { internal: "Internal topics", unhealthy: "Only unhealthy" },
    load: (parameters, signal) => api("topics", parameters, { signal }),
    empty: emptiness,
    delay: ratePolling(),
  });
  place.replaceChildren(element);
  return update;
}

/** Renders a topic's name, statistics and tabs, and keeps the statistics up to date. */
export function heading(name, view, signal) {
  const facts = h("p", { class: "facts" });
  const link = (text, rest) =>
    h("a", { href: named("#/topics", name, rest), "aria-current": view === text && "page" }, text);
  function show(topic) {
    const writeRate = measured(topic);
    fillFacts(facts, [
      counted(topic.partitions, "partition"),
      counted(topic.replicas, "replica"),
      recordCount(topic, (count) => counted(count, "record"), "record count"),
      sizeOf(topic, "size"),
      topic.remote_size && `${size(topic.size - topic.remote_size)} local, ${size(topic.remote_size)} remote`,
      topic.table && `Iceberg table ${topic.table.name}, ${duration(topic.table.lag_ms)} behind`,
      topic.mirror && `mirror of cluster ${topic.mirror[0]}, ${topic.mirror[1]}`,
      writeRate !== null && `${rate(writeRate)} written`,
      problems(topic),
    ]);
  }
  watch({ signal, dims: [facts], delay: ratePolling(), load: (signal) => api(named("topics", name), {}, { signal }), show });
  return [
    h("h1", null, name),
    facts,
    h("nav", { class: "tabs", "aria-label": "Topic" }, link("Records"), link("Partitions", "/partitions"), link("Configs", "/configs")),
  ];
}

export function showPartitions(place, view) {
  const { name, signal } = view;
  const link = ({ partition }) => h("a", { href: address(named("#/topics", name), { partition }) }, partition);
  const replicas = ({ replicas, isr }) =>
    replicas.map((id, index) => [
      index ? " " : "",
      isr.includes(id) ? `${id}` : h("span", { class: "state warn", title: "This replica is not in sync" }, id),
    ]);
  const offsets = ({ start, end }) => figure(start === null || end === null ? null : end - start);
  const list = table({
    label: "Partitions",
    id: (row) => row.partition,
    columns: [
      column("Partition", link, "number"),
      column("Leader", (row) => row.leader ?? h("span", { class: "state bad" }, "none"), "number"),
      column("Epoch", (row) => number(row.leader_epoch), "number", "Leader epoch"),
      column("Replicas", replicas, "", "The preferred leader first"),
      column("Start", (row) => figure(row.start), "number", "Offset of the first record"),
      column("End", (row) => figure(row.end), "number", "Offset after the last record"),
      column("Offsets", offsets, "number", "Records, transaction markers, and gaps left by compaction"),
      column("Size", (row) => figure(row.size, size), "number"),
      column("", () => "", "wide"),
    ],
  });
  const { element, update } = pagedList(view, {
    list,
    checkboxes: { unhealthy: "Only unhealthy" },
    load: (parameters, signal) => api(named("topics", name, "/partitions"), parameters, { signal }),
    empty: () => "Every partition has a leader, and all replicas are in sync.",
  });
  place.replaceChildren(...heading(name, "Partitions", signal), element);
  return update;
}
