// The Databases page: a diagram of a database's tables, foreign keys and arrows, and a list of its equations.

import { query } from "./api.js";
import { element, svg } from "./dom.js";
import { emptyState, errorBox, quoted, table } from "./page.js";

/** @typedef {{ kind: string, category: string, name: string, source: string, target: string | null, definition: string }} Part */
/** @typedef {{ part: Part, lines: string[], x: number, y: number, height: number }} Box */

/** The sizes of the diagram, in pixels. */
const [WIDTH, LINE, GAP_X, GAP_Y] = [220, 18, 170, 44];
const [LINES_MAX, CHARACTERS_MAX] = [12, 27];

/** @param {HTMLElement} page @param {AbortSignal} signal */
export async function showDatabases(page, signal) {
  const bar = element("div", { class: "bar" }, element("h1", {}, "Databases"));
  page.append(bar);
  try {
    const names = (await query("SHOW DATABASES", signal)).rows.map(([name]) => name);
    const chosen = new URLSearchParams(location.hash.split("?")[1]).get("name") ?? names.find((name) => name !== "pyralog") ?? "pyralog";
    const change = (/** @type {any} */ event) => (location.hash = `#/databases?${new URLSearchParams({ name: event.target.value })}`);
    bar.append(element("select", { "aria-label": "Database", change }, ...names.map((name) => element("option", { selected: name === chosen }, name))));
    const { rows } = await query(`SHOW SCHEMA FROM ${quoted(chosen)}`, signal);
    if (rows.length === 0) {
      page.append(emptyState("There are no tables", "A database holds tables, documents and keys:", "pyralog example shop"));
      return;
    }
    const parts = rows.map(([kind, category, name, source, target, definition]) => ({ kind, category, name, source, target, definition }));
    page.append(element("section", { class: "diagram" }, diagram(parts)),
      element("p", { class: "quiet" }, "Grey lines are foreign keys. Coloured lines are arrows, and dashed ones are partial."),
      ...parts.filter(({ kind }) => kind === "category").map((category) => rules(category, parts)));
  } catch (error) {
    if (!signal.aborted) page.append(errorBox(error));
  }
}

/** Lists the arrows and equations of a category. @param {Part} category @param {Part[]} parts */
function rules({ name, definition }, parts) {
  const rows = parts.filter((part) => part.category === name && part.kind !== "category").map((part) =>
    [part.kind, part.name, part.source, part.kind === "equation" ? part.definition : `${part.definition} → ${part.target ?? "value"}`]);
  return element("section", {}, element("h2", {}, `Category ${name} (${definition})`), table(["Kind", "Name", "From", "Definition"], rows));
}

/** Places each table in a column to the left of the tables that it refers to. @param {Part[]} tables @param {Part[]} edges */
function layOut(tables, edges) {
  /** @type {Map<string, number>} */
  const depths = new Map();
  /** @param {string} name @returns {number} */
  function depth(name) {
    if (!depths.has(name)) {
      depths.set(name, -1); // This ends a cycle.
      depths.set(name, Math.max(0, ...edges.filter(({ source }) => source === name).map(({ target }) => depth(target ?? "") + 1)));
    }
    return depths.get(name) ?? 0;
  }
  const deepest = Math.max(0, ...tables.map(({ name }) => depth(name)));
  // Every second column starts lower, which leaves room for the lines that pass it.
  const bottoms = Array.from({ length: deepest + 1 }, (_, column) => GAP_Y + (column % 2) * 3 * GAP_Y);
  return new Map(tables.map((part) => {
    const all = (part.definition ?? "").split(", ");
    const lines = all.length > LINES_MAX ? [...all.slice(0, LINES_MAX - 1), `${all.length - LINES_MAX + 1} more`] : all;
    const [column, height] = [deepest - depth(part.name), (lines.length + 2) * LINE];
    const y = bottoms[column];
    bottoms[column] += height + GAP_Y;
    return [part.name, { part, lines, x: 1 + column * (WIDTH + GAP_X), y, height }];
  }));
}

/** @param {Part[]} parts */
function diagram(parts) {
  const edges = parts.filter(({ target }) => target);
  const boxes = layOut(parts.filter(({ kind }) => ["table", "collection", "keyspace"].includes(kind)), edges);
  /** Returns the point at which an edge meets a table. @param {Part} edge @param {"source" | "target"} end */
  function port(edge, end) {
    const { x, y, height } = /** @type {Box} */ (boxes.get(edge[end] ?? ""));
    const siblings = edges.filter((other) => other[end] === edge[end]);
    return [end === "source" ? x + WIDTH : x, y + (height * (siblings.indexOf(edge) + 0.5)) / siblings.length];
  }
  const lines = edges.map((edge) => {
    const [[x1, y1], [x2, y2]] = [port(edge, "source"), port(edge, "target")];
    const lift = x2 < x1 ? 3 * GAP_Y : 0;
    const curve = `M${x1} ${y1}h70C${x1 + 130} ${y1 - lift} ${x2 - 60} ${y2 - lift} ${x2} ${y2}m-8 -4l8 4l-8 4`;
    return svg("g", { class: `edge ${edge.kind}` }, svg("title", {}, `${edge.kind} ${edge.name}: ${edge.definition}`), svg("path", { d: curve }),
      svg("text", { x: x1 + 6, y: y1 - 4 }, shorten(edge.kind === "foreign key" ? edge.definition : edge.name)));
  });
  const all = [...boxes.values()];
  const [width, height] = [Math.max(0, ...all.map(({ x }) => x + WIDTH + GAP_X)), Math.max(0, ...all.map((box) => box.y + box.height + 2))];
  return svg("svg", { width, height, role: "img", "aria-label": "Schema diagram" }, ...lines, ...all.map(drawTable));
}

/** @param {Box} box */
function drawTable({ part, lines, x, y, height }) {
  return svg("g", { class: "object", transform: `translate(${x} ${y})` }, svg("rect", { width: WIDTH, height, rx: 6 }),
    svg("text", { x: 10, y: LINE, class: "name" }, shorten(part.kind === "table" ? part.name : `${part.name} (${part.kind})`)),
    ...lines.map((line, index) => svg("text", { x: 10, y: (index + 2.3) * LINE }, shorten(line))));
}

/** @param {string} text */
const shorten = (text) => (text.length > CHARACTERS_MAX ? `${text.slice(0, CHARACTERS_MAX - 1)}…` : text);
