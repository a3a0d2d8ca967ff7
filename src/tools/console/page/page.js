// The console's shell: routing, the cluster health line, and the theme.
//
// Each view has its own URL (`#/topics/flights?key=UA`), so that links and the Back button work.

import { cancelStrayClick, forgetClick } from "./action.js";
import { counted, fill, h, keepFocus, listed } from "./dom.js";
import { api, setMetadataAge, watch } from "./load.js";
import { moveByArrows } from "./table.js";
import { showBrokers } from "./brokers.js";
import { showClient, showClients } from "./clients.js";
import { showConfigs } from "./configs.js";
import { showFind } from "./find.js";
import { showGroup, showGroups } from "./groups.js";
import { showJob, showJobs } from "./jobs.js";
import { showRecords } from "./records.js";
import { showSubject, showSubjects } from "./subjects.js";
import { showPartitions, showTopics } from "./topics.js";

/** The route table: URL path segments and their view. `:` matches any name. */
const VIEWS = [
  [["topics"], showTopics],
  [["topics", ":"], showRecords],
  [["topics", ":", "partitions"], showPartitions],
  [["topics", ":", "configs"], showConfigs],
  [["find"], showFind],
  [["groups"], showGroups],
  [["groups", ":"], showGroup],
  [["jobs"], showJobs],
  [["jobs", ":"], showJob],
  [["brokers"], showBrokers],
  [["clients"], showClients],
  [["clients", ":"], showClient],
  [["subjects"], showSubjects],
  [["subjects", ":"], showSubject],
];

const place = document.getElementById("view");
let current = { path: null, ending: new AbortController() };

/** Shows the view for the current URL. If only the parameters changed, the view may update itself in place. */
function route() {
  const [path, query] = location.hash.replace(/^#\/?/, "").split(/\?(.*)/s);
  const parts = path.split("/").map((part) => {
    try {
      return decodeURIComponent(part);
    } catch {
      return part;
    }
  });
  const found = VIEWS.find(
    ([shape]) => shape.length === parts.length && shape.every((part, index) => part === ":" || part === parts[index]),
  );
  if (!found) return location.replace("#/topics");
  const parameters = Object.fromEntries(new URLSearchParams(query));
  if (current.path === path && current.update?.(parameters)) return;
  const isNew = current.path !== path;
  const isFirst = current.path === null;
  current.ending.abort();
  const view = { path, parameters, name: parts[1], ending: new AbortController() };
  current = view;
  for (const link of document.querySelectorAll("header nav a")) {
    if (link.hash === `#/${parts[0]}`) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  document.title = `${parts[1] ?? parts[0][0].toUpperCase() + parts[0].slice(1)} · Strandline`;
  keepFocus(place, () => {
    view.update = found[1](place, { path, name: view.name, parameters, signal: view.ending.signal });
  });
  if (!isNew || isFirst) return;
  scrollTo(0, 0);
  place.focus({ preventScroll: true });
}

/** Summarizes the cluster's health, with a link to each problem. The brokers view shows the nodes' problems in full. */
function health(cluster) {
  const { brokers, brokers_down: down, topics, partitions, leaderless, out_of_sync: late, examples, problems } = cluster;
  const link = (kind, href, text, title) => h("a", { class: `state ${kind}`, href, title }, text);
  const unhealthy = (kind, count, text) =>
    count > 0 && link(kind, "#/topics?unhealthy=true", `${counted(count, "partition")} ${text}`, `Such as ${examples.join(", ")}`);
  const jobs = (kind, names, text) =>
    names.length > 0 &&
    link(kind, "#/jobs", `${counted(names.length, "job")} ${text}: ${names.slice(0, 3).join(", ")}${names.length > 3 ? ", …" : ""}`);

  const warnings = [
    down.length > 0 && link("bad", "#/brokers", `${listed("broker", down)} down`),
    unhealthy("bad", leaderless, "without a leader"),
    unhealthy("warn", late, "with replicas that are not in sync"),
    ...problems
      .filter(({ cause }) => cause !== "no-answer")
      .map(({ node, cause, is_severe: isSevere, text }) => link(isSevere ? "bad" : "warn", "#/brokers", `node ${node}: ${cause}`, text)),
    cluster.outdated_seconds !== null && link("warn", "#/brokers", "outdated metadata"),
    jobs("bad", cluster.jobs_down, "failed or lost"),
    jobs("warn", cluster.jobs_stalled, "stalled or retrying"),
    cluster.has_unknown_jobs && link("warn", "#/jobs", "job status unknown"),
  ].filter(Boolean);
  const counts = [counted(brokers.length, "broker"), counted(topics, "topic"), counted(partitions, "partition")];
  return [
    warnings.length ? warnings : h("span", { class: "state good" }, "Healthy"),
    h("span", { class: "counts" }, counts.join(", ")),
  ];
}

function watchHealth() {
  const line = document.getElementById("health");
  const name = document.getElementById("cluster");
  watch({
    signal: new AbortController().signal,
    every: 5000,
    dims: [],
    load: (signal) => api("cluster", {}, { signal }),
    show(cluster) {
      fill(line, health(cluster));
      setMetadataAge(cluster.outdated_seconds === null ? null : cluster.outdated_seconds * 1000);
      name.textContent = cluster.address;
      name.title = `Cluster ${cluster.id ?? "without an id"} at ${cluster.address}`;
    },
    onStale() {
      fill(line, h("span", { class: "state bad" }, "Health unknown"));
      setMetadataAge(null);
    },
  });
}

/** Makes the theme button cycle through the system, light and dark themes. */
function offerThemes() {
  const button = document.getElementById("theme");
  const themes = { system: "Colours: system", light: "Colours: light", dark: "Colours: dark" };
  // `localStorage` may be unavailable in a notebook's iframe.
  const stored = { get: () => null, set: () => {} };
  try {
    const storage = window.localStorage;
    stored.get = () => storage.getItem("theme");
    stored.set = (theme) => storage.setItem("theme", theme);
  } catch {}
  const apply = (theme) => {
    document.documentElement.dataset.theme = theme;
    button.textContent = themes[theme];
  };
  apply(stored.get() in themes ? stored.get() : "system");
  button.addEventListener("click", () => {
    const names = Object.keys(themes);
    const next = names[(names.indexOf(document.documentElement.dataset.theme) + 1) % names.length];
    apply(next);
    stored.set(next);
  });
}

addEventListener("hashchange", route);
addEventListener("click", cancelStrayClick, { capture: true });
addEventListener("keydown", forgetClick, { capture: true });
document.querySelector(".skip").addEventListener("click", (event) => {
  // The URL's fragment is the route, so the link must not change it.
  event.preventDefault();
  place.focus();
});
addEventListener("keydown", (event) => {
  moveByArrows(event);
  const isTyping = event.target.matches?.("input, select, textarea");
  if (event.key === "/" && !isTyping && !event.ctrlKey && !event.metaKey) {
    const search = place.querySelector("input[type=search]");
    if (search) event.preventDefault();
    search?.focus();
  }
});
offerThemes();
route();
watchHealth();
