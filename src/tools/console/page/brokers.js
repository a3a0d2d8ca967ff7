// The brokers view. For an embedded cluster, it also controls the brokers, the network and the clock.

import { api, change, every, fill, h, number, report, size, time } from "./dom.js";
import { table } from "./table.js";

/** The actions available in each broker state. */
const CHANGES = {
  running: { stop: "Stop", kill: "Kill", pause: "Pause" },
  paused: { resume: "Resume", kill: "Kill" },
  stopped: { start: "Start" },
  died: { start: "Start" },
};

/** Shows the free space on a broker's disks. */
function disks(broker) {
  return broker.disks.map(({ path, total, free }) =>
    h("span", { title: path, class: "disk" }, total === null ? "–" : `${size(free)} of ${size(total)} free`),
  );
}

export function showBrokers(place, { signal }) {
  const column = (head, cell, kind = "number", title) => ({ head, cell, kind, title });
  const state = h("div");
  const wrong = h("div");
  const clock = h("div");
  const problems = h("div");
  let controlled = null;
  let brokers = [];

  async function act(what) {
    report(wrong, null);
    place.setAttribute("aria-busy", "true");
    try {
      controlled = await change("control", what);
      show();
    } catch (error) {
      report(wrong, error);
    }
    place.removeAttribute("aria-busy");
    await load();
  }
  const button = (text, what, label = text) =>
    h("button", { type: "button", "aria-label": label, onclick: () => act(what) }, text);

  function controls({ id, control }) {
    if (!control || !controlled.can_change) return null;
    const choices = Object.entries(CHANGES[control.state] ?? {});
    const links = controlled.brokers.length > 1 && !control.is_cut_off;
    return h(
      "span",
      { class: "controls" },
      choices.map(([what, text]) => button(text, { [what]: id }, `${text} broker ${id}`)),
      links && button("Cut off", { cut_off: id }, `Cut the network between broker ${id} and the others`),
    );
  }
  function stateOf({ control, is_fenced: fenced }) {
    const name = control?.state ?? (fenced ? "fenced" : "running");
    const kind = { running: "", paused: "state warn", fenced: "state warn" }[name] ?? "state bad";
    return [
      h("span", { class: kind, title: control?.reason }, name),
      control?.is_cut_off && [" ", h("span", { class: "state warn" }, "cut off")],
    ];
  }
  const columns = [
    column("Broker", (broker) => broker.id),
    column("Address", (broker) => broker.address ?? "–", ""),
    column("State", stateOf, ""),
    column("", (broker) => broker.is_controller && "controller", "", "The broker for admin requests"),
    column("Leads", (broker) => number(broker.leads), "number", "Partitions that it leads"),
    column("Replicas", (broker) => number(broker.replicas)),
    column("Size", (broker) => size(broker.size)),
    column("Disk", disks, ""),
    column("Rack", (broker) => broker.rack ?? "–", ""),
  ];
  const list = table({ label: "Brokers", id: (broker) => broker.id, columns: [...columns, column("", controls, "wide")] });
  place.replaceChildren(wrong, state, h("div", { class: "scroll" }, list.element), problems, clock);

  /** Shows the cluster-wide controls: healing the network and advancing the clock. */
  function showCluster() {
    if (!controlled?.can_change) return fill(clock);
    const isCut = controlled.brokers.some((broker) => broker.is_cut_off);
    const heal = isCut && h("p", null, button("Heal the network", "heal"), " opens all links between the brokers.");
    if (controlled.clock === null) return fill(clock, heal);
    const steps = { "1 minute": "1m", "1 hour": "1h", "1 day": "1d", "7 days": "7d" };
    const advance = Object.entries(steps).map(([text, step]) => button(text, { advance: step }, `Advance the clock by ${text}`));
    fill(clock, heal, h("p", { class: "clock" }, "Clock ", time(controlled.clock), " Advance by ", advance));
  }

  /** Shows every broker that responded, or that the embedded cluster controls. */
  function show() {
    const states = new Map(controlled?.brokers.map((broker) => [broker.id, broker]));
    const missing = { disks: [], address: null, size: null, leads: null, replicas: null };
    const rows = new Map([...states.keys()].map((id) => [id, { ...missing, id }]));
    for (const broker of brokers) rows.set(broker.id, broker);
    list.show([...rows.values()].map((broker) => ({ ...broker, control: states.get(broker.id) })));
    showCluster();
  }

  async function load() {
    try {
      // Load the controls first, so that they work even if no broker responds.
      controlled = await api("control", {}, { signal }).catch(() => null);
      show();
      brokers = await api("brokers", {}, { signal });
      show();
      const cluster = await api("cluster", {}, { signal });
      const line = ({ cause, is_severe: severe, text }) =>
        h("p", null, h("span", { class: severe ? "state bad" : "state warn" }, cause), " ", text);
      fill(problems, ...cluster.problems.map(line));
      report(state, null);
    } catch (error) {
      report(state, error);
    }
  }
  every(3000, signal, load);
}
