// Draws the nodes, relationships and paths of a result, or its triples, as a graph.

import { parse } from "./api.js";
import { count, element, svg } from "./dom.js";

/** The maximum number of nodes in a drawing. The layout takes quadratic time, and more captions would overlap. */
const NODES_MAX = 150;

/** The maximum number of edges in a drawing, and of those that still get captions. */
const [EDGES_MAX, CAPTIONED_EDGES_MAX] = [1000, 40];

/** The number of series colours in the style sheet. */
const COLOURS = 8;

const [HEIGHT, MARGIN, RADIUS, CAPTION_LENGTH_MAX, LAYOUT_STEPS] = [380, 30, 8, 20, 200];

/**
 * @typedef {{ id: string, label: string, caption: string, details: string }} GraphNode
 * @typedef {{ src: string, dst: string, type: string, details: string }} Edge
 * @typedef {{ nodes: Map<string, GraphNode>, edges: Map<string, Edge> }} Graph
 * @typedef {{ x: number, y: number }} Point
 */

/** Returns a drawing of a result, or null if the result has no graph. @param {import("./api.js").Result} result */
export function graphFigure({ columns, rows }) {
  /** @type {Graph} */
  const graph = { nodes: new Map(), edges: new Map() };
  if (columns.map(({ name }) => name).join() === "s,p,o") rows.forEach((row) => addTriple(graph, row.map(String)));
  else addValue(graph, rows);
  if (graph.nodes.size === 0) return null;
  const nodes = [...graph.nodes.values()].slice(0, NODES_MAX);
  const indexes = new Map(nodes.map(({ id }, index) => [id, index]));
  const edges = [...graph.edges.values()].filter(({ src, dst }) => indexes.has(src) && indexes.has(dst)).slice(0, EDGES_MAX);
  const ends = edges.map(({ src, dst }) => [indexes.get(src) ?? 0, indexes.get(dst) ?? 0]);
  const labels = [...new Set(nodes.map(({ label }) => label).filter(Boolean))];
  const colour = (/** @type {string} */ label) => `series${label ? labels.indexOf(label) % COLOURS : COLOURS - 1}`;
  const shown = (/** @type {number} */ part, /** @type {number} */ all) => (part < all ? `${count(part)} of ${count(all)}` : count(all));
  const title = `nodes: ${shown(nodes.length, graph.nodes.size)} · edges: ${shown(edges.length, graph.edges.size)}`;

  const plot = svg("svg", { role: "img", "aria-label": `Graph with ${title}`, height: HEIGHT });
  const [frame, layout] = [element("div", {}, plot), layOut(nodes.length, ends)];
  new ResizeObserver(([{ contentRect: { width } }]) => {
    const points = fit(layout, width);
    /** @type {Map<string, number>} */
    const parallel = new Map();
    const lines = edges.map((edge, index) => {
      const pair = ends[index].join();
      parallel.set(pair, (parallel.get(pair) ?? 0) + 1);
      return drawEdge(edge, ends[index].map((end) => points[end]), parallel.get(pair) ?? 1, edges.length <= CAPTIONED_EDGES_MAX);
    });
    plot.replaceChildren(...lines, ...nodes.map(({ label, caption, details }, index) =>
      svg("g", { class: `node ${colour(label)}`, transform: `translate(${points[index].x} ${points[index].y})` },
        svg("title", {}, details), svg("circle", { r: RADIUS }), svg("text", { y: RADIUS + 13 }, shorten(caption)))));
  }).observe(frame);
  const legend = labels.map((label) => element("li", { class: colour(label), title: label }, label));
  return element("figure", { class: "chart graph" }, element("figcaption", {}, title, element("ul", { "aria-label": "Legend" }, ...legend)), frame);
}

/** Adds the nodes and relationships anywhere within a value. @param {Graph} graph @param {any} value */
function addValue(graph, value) {
  if (typeof value === "string" && /^[[{].*"properties"/.test(value)) return addValue(graph, parseJson(value));
  if (value === null || typeof value !== "object") return;
  const { id, labels, type, src, dst, properties } = value;
  if (id === undefined || !properties || typeof properties !== "object") return Object.values(value).forEach((part) => addValue(graph, part));
  const details = JSON.stringify(properties);
  if (Array.isArray(labels)) {
    const caption = properties.name ?? properties.title ?? Object.values(properties).find((it) => typeof it === "string") ?? id;
    graph.nodes.set(String(id), { id: String(id), label: labels.join(":"), caption: String(caption), details });
  } else if (src !== undefined && dst !== undefined) {
    addEdge(graph, String(id), { src: String(src), dst: String(dst), type: String(type), details });
  }
}

/** Parses the text of a `jsonb` value. Returns null for other text. @param {string} text */
function parseJson(text) {
  try {
    return parse(text);
  } catch {
    return null;
  }
}

/** @param {Graph} graph @param {string[]} triple */
function addTriple(graph, [src, predicate, dst]) {
  addEdge(graph, JSON.stringify([src, predicate, dst]), { src, dst, type: localName(predicate), details: predicate });
}

/** Adds an edge, and a node for each end that the result does not describe. @param {Graph} graph @param {string} key @param {Edge} edge */
function addEdge({ nodes, edges }, key, edge) {
  edges.set(key, edge);
  for (const id of [edge.src, edge.dst]) {
    if (!nodes.has(id)) nodes.set(id, { id, label: "", caption: localName(id), details: id });
  }
}

/** Returns the last part of an IRI, or any other text unchanged. @param {string} term */
const localName = (term) => /^\w+:\S*[/#:]([^\s/#:]+)$/.exec(term)?.[1] ?? term;

/** @param {string} text */
const shorten = (text) => (text.length > CAPTION_LENGTH_MAX ? `${text.slice(0, CAPTION_LENGTH_MAX - 1)}…` : text);

/**
 * Places nodes with the algorithm of Fruchterman and Reingold. They start on a spiral, so a result always looks the same.
 *
 * @param {number} size @param {number[][]} ends @returns {Point[]}
 */
function layOut(size, ends) {
  const points = Array.from({ length: size }, (_, index) => ({ x: Math.sqrt(index) * Math.cos(index * 2.4), y: Math.sqrt(index) * Math.sin(index * 2.4) }));
  for (let step = LAYOUT_STEPS; step > 0; step -= 1) {
    // The pull towards the centre keeps separate components near each other, and suits a wide drawing.
    const forces = points.map(({ x, y }) => ({ x: -x * 0.2, y: -y * 1.2 }));
    /** @param {number} a @param {number} b @param {(distance: number) => number} repulsion */
    const push = (a, b, repulsion) => {
      const [dx, dy] = [points[a].x - points[b].x, points[a].y - points[b].y];
      const distance = Math.hypot(dx, dy) || 0.01;
      const factor = repulsion(distance) / distance;
      forces[a].x += dx * factor;
      forces[a].y += dy * factor;
    };
    for (let a = 0; a < size; a += 1) for (let b = 0; b < size; b += 1) push(a, b, (distance) => 1 / distance);
    for (const [a, b] of ends) [[a, b], [b, a]].forEach(([from, to]) => push(from, to, (distance) => -distance));
    forces.forEach(({ x, y }, index) => {
      const factor = Math.min(1, step / LAYOUT_STEPS / (Math.hypot(x, y) || 1));
      points[index] = { x: points[index].x + x * factor, y: points[index].y + y * factor };
    });
  }
  return points;
}

/** Scales points to fill the drawing. @param {Point[]} points @param {number} width @returns {Point[]} */
function fit(points, width) {
  /** @param {number[]} values @param {number} size @param {number} margin */
  const scale = (values, size, margin) => {
    const [low, high] = [Math.min(...values), Math.max(...values)];
    const factor = Math.min(200, Math.max(0, size - 2 * margin) / (high - low || 1));
    return values.map((value) => size / 2 + (value - (low + high) / 2) * factor);
  };
  const ys = scale(points.map(({ y }) => y), HEIGHT, MARGIN);
  return scale(points.map(({ x }) => x), width, 2 * MARGIN).map((x, index) => ({ x, y: ys[index] }));
}

/** Draws an arrow. Each further one between the same nodes bends more. @param {Edge} edge @param {Point[]} ends @param {number} rank @param {boolean} hasCaption */
function drawEdge({ type, details }, [from, to], rank, hasCaption) {
  const [dx, dy] = [to.x - from.x, to.y - from.y];
  const [bend, spread] = from === to ? [20 + 12 * rank, 22] : [10 * rank, 0];
  const length = Math.hypot(dx, dy);
  const middle = { x: from.x + dx / 2 + (length ? (dy / length) * bend : 0), y: from.y + dy / 2 - (length ? dx / length : 1) * bend };
  const angle = Math.atan2(to.y - middle.y, to.x - middle.x - spread);
  const back = (/** @type {number} */ distance, turn = 0) => `${to.x - distance * Math.cos(angle + turn)} ${to.y - distance * Math.sin(angle + turn)}`;
  const curve = `M${from.x} ${from.y}C${middle.x - spread} ${middle.y} ${middle.x + spread} ${middle.y} ${back(RADIUS)}`;
  return svg("g", { class: "edge" }, svg("title", {}, `${type} ${details}`),
    svg("path", { d: `${curve}M${back(RADIUS + 7, 0.25)}L${back(RADIUS)}L${back(RADIUS + 7, -0.25)}` }), hasCaption && svg("text", { ...middle }, shorten(type)));
}
