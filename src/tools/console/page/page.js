// The console's shell: routing, the cluster health line, and the theme.
//
// Each view has its own URL (`#/topics/flights?key=UA`), so that links and the Back button work.

import { api, counted, every, fill, h, report } from "./dom.js";
import { moveByArrows } from "./table.js";
import { showBrokers } from "./brokers.js";
import { showClient, showClients } from "./clients.js";
import { showFind } from "./find.js";
import { showGroup, showGroups } from "./groups.js";
import { showJob, showJobs } from "./jobs.js";
import { showRecords } from "./records.js";
import { showSubject, showSubjects } from "./subjects.js";
import { showConfigs, showPartitions, showTopics } from "./topics.js";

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
  current.ending.abort();
  const view = { path, parameters, name: parts[1], ending: new AbortController() };
  current = view;
  for (const link of document.querySelectorAll("header nav a")) {
    if (link.hash === `#/${parts[0]}`) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  document.title = `${parts[1] ?? parts[0][0].toUpperCase() + parts[0].slice(1)} · Strandline`;
  view.update = found[1](place, { name: view.name, parameters, signal: view.ending.signal });
  if (isNew) scrollTo(0, 0);
}

/** Summarizes the cluster's health in one line. The brokers view shows the nodes' problems in full. */
function health(cluster) {
  const { brokers, topics, partitions, leaderless, out_of_sync: late, examples, problems, outdated_seconds: age } = cluster;
  const counts = [counted(brokers.length, "broker"), counted(topics, "topic"), counted(partitions, "partition")];
  const wrong = [
    leaderless && `${counted(leaderless, "partition")} without a leader`,
    late && `${counted(late, "partition")} with replicas that are not in sync`,
    ...problems.map(({ node, cause }) => `node ${node}: ${cause}`),
    age !== null && `all of this page is ${age} s old`,
  ].filter(Boolean);
  const such = examples.length ? [`Such as ${examples.join(", ")}`] : [];
  const title = [...such, ...problems.map(({ text }) => text)].join("\n") || null;
  const state = leaderless || problems.some((problem) => problem.is_severe) ? "bad" : wrong.length ? "warn" : "good";
  const summary = wrong.length ? wrong.join(", ") : "Healthy";
  const down = cluster.jobs_down;
  const jobs = `${counted(down.length, "job")} failed or lost: ${down.slice(0, 3).join(", ")}${down.length > 3 ? ", …" : ""}`;
  return [
    (wrong.length > 0 || down.length === 0) && h("span", { class: `state ${state}`, title }, summary),
    down.length > 0 && h("a", { class: "state bad", href: "#/jobs" }, jobs),
    h("span", { class: "counts" }, counts.join(", ")),
  ];
}

function watchHealth() {
  const line = document.getElementById("health");
  const name = document.getElementById("cluster");
  return every(5000, new AbortController().signal, async () => {
    try {
      const cluster = await api("cluster");
      fill(line, health(cluster));
      name.textContent = cluster.address;
      name.title = `Cluster ${cluster.id ?? "without an id"} at ${cluster.address}`;
    } catch (error) {
      report(line, error);
    }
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
