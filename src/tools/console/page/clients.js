// The clients view: the clients that push metrics to the brokers, and a single client's metrics.

import { address, api, counted, every, fill, h, named, number, report } from "./dom.js";
import { ROWS, pager, table } from "./table.js";
import { searchField } from "./topics.js";

const column = (head, cell, kind = "", title) => ({ head, cell, kind, title });

/** Returns the message for an empty list. `answer` is null if the brokers do not run in the server's process. */
function emptiness(answer, search) {
  if (!answer) return "Only the page of a broker (strandline serve --http) and of a Cluster shows the metrics of clients.";
  if (search) return "No client has this text in its name, its library or its attributes.";
  return "No client pushes metrics. Clients begin when a subscription asks them: kafka-client-metrics.sh creates one.";
}

export function showClients(place, { parameters, signal }) {
  let current = parameters;
  const state = h("div");
  const pages = h("div");
  const list = table({
    label: "Clients",
    id: (client) => client.instance,
    columns: [
      column("Client", (client) => h("a", { href: named("#/clients", client.instance) }, client.client_id || "–"), "name"),
      column("Library", (client) => client.software || "–"),
      column("Attributes", (client) => client.attributes, "data", "What the client says of itself"),
      column("Broker", (client) => client.broker, "number", "The broker that it pushes to"),
      column("Values", (client) => number(client.values), "number"),
    ],
  });
  const search = searchField("Search clients", "clients", () => current);
  place.replaceChildren(
    h("form", { class: "bar", onsubmit: (event) => event.preventDefault() }, search),
    state,
    h("div", { class: "scroll" }, list.element),
    pages,
  );
  async function load() {
    const wanted = current;
    try {
      const answer = await api("clients", { ...wanted, rows: ROWS }, { signal });
      if (wanted !== current) return;
      const { total, rows } = answer ?? { total: 0, rows: [] };
      list.show(rows);
      fill(state, !rows.length && h("p", { class: "empty" }, emptiness(answer, current.search)));
      const href = (page) => address("#/clients", { ...current, page });
      fill(pages, pager(total, Number(wanted.page ?? 0), href));
    } catch (error) {
      report(state, error);
    }
  }
  every(3000, signal, load);
  return (next) => {
    current = next;
    load();
    return true;
  };
}

/** Formats an integer, or a fractional value with six significant digits. */
function precise(value) {
  return Number.isInteger(value) ? number(value) : String(Number(value.toPrecision(6)));
}

export function showClient(place, { name, parameters, signal }) {
  let current = parameters;
  const [title, facts, state, pages] = [h("h1", null, name), h("p", { class: "facts" }, " "), h("div"), h("div")];
  const values = table({
    label: "Metrics",
    id: (row) => `${row.metric} ${row.attributes}`,
    columns: [
      column("Metric", (row) => row.metric, "name"),
      column("Value", (row) => precise(row.value), "number"),
      column("Attributes", (row) => row.attributes, "data"),
    ],
  });
  const search = searchField("Search metrics", named("clients", name), () => current);
  place.replaceChildren(
    title,
    facts,
    h("form", { class: "bar", onsubmit: (event) => event.preventDefault() }, search),
    state,
    h("div", { class: "scroll" }, values.element),
    pages,
  );
  async function load() {
    const wanted = current;
    try {
      const answer = await api(named("clients", name), { ...wanted, rows: ROWS }, { signal });
      if (wanted !== current) return;
      const { client, values: found } = answer;
      title.textContent = client.client_id || name;
      const known = [client.software, client.attributes, `pushes ${counted(client.values, "value")} to broker ${client.broker}`];
      fill(facts, known.filter(Boolean).map((part) => h("span", null, part)));
      values.show(found.rows);
      const none = current.search ? "No metric has this text in its name." : "The client has not pushed any value yet.";
      fill(state, !found.rows.length && h("p", { class: "empty" }, none));
      const href = (page) => address(named("#/clients", name), { ...current, page });
      fill(pages, pager(found.total, Number(wanted.page ?? 0), href));
    } catch (error) {
      report(state, error);
    }
  }
  every(3000, signal, load);
  return (next) => {
    current = next;
    load();
    return true;
  };
}
