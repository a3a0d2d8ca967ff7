// The graph of how topics and jobs feed each other, laid out in columns from left to right.

import { named, svg } from "./dom.js";

/** The color class of each job state. */
export const SEVERITY = { running: "good", waiting: "warn", retrying: "warn", failed: "bad", lost: "bad", stopped: "quiet" };

/** What the state `lost` means. */
export const LOST = "The job missed three heartbeats: its process was killed, hangs or cannot reach the cluster.";

/** Node sizes and gaps in pixels. */
const HEIGHT = 40;
const ROW_GAP = 14;
const COLUMN_GAP = 44;
const PADDING = 10;
const CHARACTER_WIDTH = 7.3;
const MAX_LABEL = 26;

/** Returns whether an input or output is a topic rather than a path, URL or database table. */
export const isTopic = (name) => /^[\w.-]+$/.test(name);

const shortened = (name) => (name.length > MAX_LABEL ? `${name.slice(0, 9)}…${name.slice(10 - MAX_LABEL)}` : name);

/** Returns a node for each job, topic and external system, with the nodes that feed it. */
function nodesOf(jobs) {
  const stores = new Map();
  const store = (name) => {
    if (!stores.has(name)) {
      const kind = isTopic(name) ? "topic" : "external";
      stores.set(name, { name, caption: kind, kind, href: isTopic(name) && named("#/topics", name), sources: [] });
    }
    return stores.get(name);
  };
  // Sorting by name keeps the layout stable when a job changes state.
  const sorted = [...jobs].sort((a, b) => a.name.localeCompare(b.name));
  const nodes = sorted.map(({ name, kind, state, inputs, outputs }) => {
    const node = {
      name,
      caption: `${kind}, ${state}`,
      kind: `job ${SEVERITY[state]}`,
      href: named("#/jobs", name),
      sources: inputs.map(store),
    };
    for (const output of outputs) store(output).sources.push(node);
    return node;
  });
  return [...nodes, ...stores.values()];
}

/** Places each node to the right of its sources, and aligned with them where there is room. */
function layOut(nodes) {
  const depth = (node) => {
    if (node.depth === undefined) {
      // The provisional depth stops the recursion if the graph has a cycle.
      node.depth = -1;
      node.depth = Math.max(-1, ...node.sources.map(depth)) + 1;
    }
    return node.depth;
  };
  const columns = [];
  for (const node of nodes) (columns[depth(node)] ??= []).push(node);
  const level = (node) => (node.sources.length ? Math.min(...node.sources.map((source) => source.y ?? 0)) : 0);
  let x = 1;
  for (const column of columns) {
    const characters = Math.max(...column.map((node) => Math.max(shortened(node.name).length, node.caption.length * 0.85)));
    const width = Math.ceil(characters * CHARACTER_WIDTH) + 2 * PADDING;
    let free = 1;
    for (const node of column.sort((a, b) => level(a) - level(b))) {
      Object.assign(node, { x, y: Math.max(free, level(node)), width });
      free = node.y + HEIGHT + ROW_GAP;
    }
    x += width + COLUMN_GAP;
  }
}

function drawEdge(source, target) {
  const [x1, y1] = [source.x + source.width, source.y + HEIGHT / 2];
  const [x2, y2] = [target.x, target.y + HEIGHT / 2];
  const curve = (from, to, y, end) => `C${(from + to) / 2},${y} ${(from + to) / 2},${end} ${to},${end}`;
  let path = curve(x1, x2 - 6, y1, y2);
  if (target.depth !== source.depth + 1) {
    // An edge that skips columns runs between two rows, so that it crosses no node.
    const lane = Math.max(source.y, target.y) + HEIGHT + ROW_GAP / 2;
    const turn = COLUMN_GAP - 6;
    path = `${curve(x1, x1 + turn, y1, lane)} H${x2 - turn} ${curve(x2 - turn, x2 - 6, lane, y2)}`;
  }
  return svg("path", { d: `M${x1},${y1} ${path} h6 m-5,-4 l5,4 l-5,4` });
}

function drawNode({ name, caption, kind, href, x, y, width }) {
  return svg(
    href ? "a" : "g",
    href ? { class: kind, href } : { class: kind },
    svg("title", {}, name),
    svg("rect", { x, y, width, height: HEIGHT, rx: 5 }),
    svg("text", { x: x + PADDING, y: y + 17, class: "label" }, shortened(name)),
    svg("text", { x: x + PADDING, y: y + 32 }, caption),
  );
}

/** Draws the graph of these jobs. */
export function dataflow(jobs) {
  const nodes = nodesOf(jobs);
  layOut(nodes);
  const width = Math.max(...nodes.map((node) => node.x + node.width)) + COLUMN_GAP;
  const height = Math.max(...nodes.map((node) => node.y)) + HEIGHT + ROW_GAP;
  const edges = nodes.flatMap((node) => node.sources.map((source) => drawEdge(source, node)));
  return svg("svg", { width, height, role: "group", "aria-label": "Dataflow" }, ...edges, ...nodes.map(drawNode));
}
