// The clients view: the clients that push metrics to the brokers, and a single client's metrics.

import { counted, fillFacts, h, named, number } from "./dom.js";
import { pagedList } from "./list.js";
import { api } from "./load.js";
import { column, table } from "./table.js";

/** Returns the message for an empty list. `answer` is null if the brokers do not run in the server's process. */
function emptiness({ search }, answer) {
  if (!answer) return "Only the page of a broker (strandline serve --http) and of a Cluster shows the metrics of clients.";
  if (search) return "No client has this text in its name, its library or its attributes.";
  return "No client pushes metrics. Clients begin when a subscription asks them: kafka-client-metrics.sh creates one.";
}

export function showClients(place, view) {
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
  const load = (parameters, signal) => api("clients", parameters, { signal });
  const { element, update } = pagedList(view, { list, search: "Search clients", load, empty: emptiness });
  place.replaceChildren(element);
  return update;
}

/** Formats an integer, or a fractional value with six significant digits. */
function precise(value) {
  return Number.isInteger(value) ? number(value) : String(Number(value.toPrecision(6)));
}

export function showClient(place, view) {
  const title = h("h1", null, view.name);
  const facts = h("p", { class: "facts" });
  const list = table({
    label: "Metrics",
    id: (row) => `${row.metric} ${row.attributes}`,
    columns: [
      column("Metric", (row) => h("span", null, row.metric), "name"),
      column("Value", (row) => precise(row.value), "number"),
      column("Attributes", (row) => row.attributes, "data"),
    ],
  });
  function show({ client, values }) {
    title.textContent = client.client_id || view.name;
    fillFacts(facts, [client.software, client.attributes, `pushes ${counted(client.values, "value")} to broker ${client.broker}`]);
    return values;
  }
  const { element, update } = pagedList(view, {
    list,
    search: "Search metrics",
    dims: [facts],
    load: (parameters, signal) => api(named("clients", view.name), parameters, { signal }),
    show,
    empty: ({ search }) => (search ? "No metric has this text in its name." : "The client has not pushed any value yet."),
  });
  place.replaceChildren(title, facts, element);
  return update;
}
