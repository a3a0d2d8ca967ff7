// The brokers view. For an embedded cluster, it also controls the brokers, the network and the clock.

import { change, confirmed, enable, outcome } from "./action.js";
import { figure, fill, h, number, size, time } from "./dom.js";
import { api, watch } from "./load.js";
import { column, table } from "./table.js";

/** Each action on a broker: its button, the states in which it applies, and its outcome. No button ever moves. */
const ACTIONS = {
  start: ["Start", ["stopped", "died"], "Started."],
  stop: ["Stop", ["running"], "Stopped."],
  kill: ["Kill", ["running", "paused"], "Killed."],
  pause: ["Pause", ["running"], "Paused."],
  resume: ["Resume", ["paused"], "Resumed."],
  cut_off: ["Cut off", ["running", "paused", "stopped", "died"], "Links cut."],
};
const CLOCK_STEPS = { "1 minute": "1m", "1 hour": "1h", "1 day": "1d", "7 days": "7d" };

/** Asks before the clock advances, which cannot be undone. */
function confirmAdvance(duration) {
  const question = `Advance the clock by ${duration}? Retention and compaction can then permanently delete records.`;
  return confirmed(question, "Advance and allow deletion");
}

/** Shows the free space on a broker's disks. */
function disks(broker) {
  return broker.disks.map(({ path, total, free }) =>
    h("span", { title: path, class: "disk" }, total === null ? "–" : `${size(free)} of ${size(total)} free`),
  );
}

/** Shows a broker's state. The process that hosts a broker knows why it is down, but not whether it serves clients. */
function stateOf({ control, state }) {
  const name = control && control.state !== "running" ? control.state : state;
  const kind = { running: "", paused: "state warn", fenced: "state warn", unknown: "state warn" }[name] ?? "state bad";
  return [
    h("span", { class: kind, title: control?.reason }, name),
    control?.is_cut_off && [" ", h("span", { class: "state warn" }, "cut off")],
  ];
}

export function showBrokers(place, { signal }) {
  let controlled = null;
  let brokers = [];
  let isStale = false;

  /** Creates a button that sends `action`, and shows `done` or an error in `result`. */
  function button(text, label, action, result, done, confirm = () => true) {
    const act = async () => {
      if (!(await confirm())) return null;
      controlled = await change("control", action);
      show();
      reloads.forEach((reload) => reload());
      return done;
    };
    return h("button", { type: "button", "data-action": true, "aria-label": label, onclick: () => result.run(label, act) }, text);
  }

  /** The cell with each broker's controls, by id. */
  const controls = new Map();
  function controlsOf(id) {
    if (!controls.has(id)) controls.set(id, { element: h("div", { class: "controls" }), buttons: null });
    return controls.get(id);
  }
  function showControls({ id, state, is_cut_off: isCutOff }) {
    const cell = controlsOf(id);
    if (cell.buttons === null) {
      const result = outcome();
      cell.buttons = Object.entries(ACTIONS).map(([action, [text, , done]]) => {
        const label = action === "cut_off" ? `Cut the network between broker ${id} and the others` : `${text} broker ${id}`;
        return [action, button(text, label, { [action]: id }, result, done)];
      });
      cell.element.append(result.element, ...cell.buttons.map(([, element]) => element));
    }
    const canCut = controlled.brokers.length > 1 && !isCutOff;
    for (const [action, element] of cell.buttons) enable(element, ACTIONS[action][1].includes(state) && (action !== "cut_off" || canCut));
  }

  const list = table({
    label: "Brokers",
    id: (broker) => broker.id,
    columns: [
      column("Broker", (broker) => broker.id, "number"),
      column("Address", (broker) => broker.address ?? "–"),
      column("State", stateOf),
      column("", (broker) => broker.is_controller && "controller", "", "The active controller"),
      column("Leads", (broker) => figure(broker.leads), "number", "Partitions that it leads"),
      column("Replicas", (broker) => figure(broker.replicas), "number"),
      column("Size", (broker) => figure(broker.size, size), "number"),
      column("Disk", disks),
      column("Rack", (broker) => broker.rack ?? "–"),
      { ...column("", (broker) => controlsOf(broker.id).element, "wide"), isFixed: true },
    ],
  });

  const healOutcome = outcome();
  const heal = button("Heal the network", "Heal the network", "heal", healOutcome, "All links are open.");
  const network = h("p", { class: "bar", hidden: true }, heal, healOutcome.element);
  const now = h("span");
  const clockOutcome = outcome();
  const steps = Object.entries(CLOCK_STEPS).map(([text, step]) =>
    button(text, `Advance the clock by ${text}`, { advance: step }, clockOutcome, `Advanced by ${text}.`, () => confirmAdvance(text)),
  );
  const clock = h("p", { class: "bar clock", hidden: true }, "Clock", now, "Advance by", steps, clockOutcome.element);
  const problems = h("div");
  place.replaceChildren(list.element, network, clock, problems);

  /** Shows every broker that the cluster knows, or that this process controls. */
  function show() {
    const hosted = new Map(controlled?.brokers.map((broker) => [broker.id, broker]));
    const rows = new Map([...hosted.keys()].map((id) => [id, { id, state: "unknown", disks: [] }]));
    for (const broker of brokers) rows.set(broker.id, isStale ? { ...broker, state: "unknown" } : broker);
    list.show([...rows.values()].map((broker) => ({ ...broker, control: hosted.get(broker.id) })));
    if (!controlled?.can_change) return;

    controlled.brokers.forEach(showControls);
    network.hidden = controlled.brokers.length < 2;
    enable(heal, controlled.has_cut_links);
    clock.hidden = controlled.clock === null;
    fill(now, controlled.clock !== null && time(controlled.clock));
  }

  function showCluster([rows, cluster]) {
    brokers = rows;
    isStale = false;
    show();
    const problem = ({ cause, is_severe: isSevere, text }) =>
      h("p", null, h("span", { class: isSevere ? "state bad" : "state warn" }, cause), " ", text);
    const controller = cluster.controller === null ? "unknown" : `node ${number(cluster.controller)}`;
    const isListed = rows.some((broker) => broker.is_controller);
    fill(problems, !isListed && h("p", null, `Active controller: ${controller}`), cluster.problems.map(problem));
  }

  // The controls load separately, so that they work even if no broker responds.
  const reloads = [
    watch({
      signal,
      dims: [],
      load: (signal) => api("control", {}, { signal }),
      show(answer) {
        controlled = answer;
        show();
      },
    }),
    watch({
      signal,
      dims: [list.element, problems],
      load: (signal) => Promise.all([api("brokers", {}, { signal }), api("cluster", {}, { signal })]),
      show: showCluster,
      onStale({ hasFailed }) {
        // A slow answer only dims the states. One frozen broker causes that, and says nothing about the others.
        isStale = hasFailed;
        show();
      },
    }),
  ];
}
