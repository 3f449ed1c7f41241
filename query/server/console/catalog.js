// The tables, columns and functions that the user can query, and the tree that shows them.

import { get, query } from "./api.js";
import { element } from "./dom.js";
import { byName, errorBox, quoted } from "./page.js";
import { identifier } from "./tokens.js";

/** The maximum number of tables in the tree. The filter finds the others. */
const TREE_TABLES_MAX = 500;

/** The functions that completion offers first. */
const COMMON_FUNCTIONS = ["count", "sum", "avg", "min", "max", "date_bin", "now", "round", "coalesce"];

/** @typedef {{ name: string, type: string, fields: Field[] }} Field A column, or a nested field of one. */

/** Returns the columns in a table's first rows. Without the limit, the whole log could be read. @param {string} table @param {AbortSignal} signal */
export async function describeTable(table, signal) {
  const { columns } = await query(`SELECT * FROM ${quoted(table)} LIMIT 1000`, signal);
  return columns.map(({ name, type }) => toField(name, type));
}

/** Parses an Arrow type such as `Struct("a": Int64, "b": List(Utf8))`. @param {string} name @param {string} type @returns {Field} */
function toField(name, type) {
  const root = { name, type: "", fields: /** @type {Field[]} */ ([]) };
  // The stack has an entry for each open bracket: the Struct that the bracket belongs to, or null.
  /** @type {(Field | null)[]} */
  const open = [];
  let current = root;
  for (const [token] of type.matchAll(/"(?:[^"\\]|\\.)*"|non-null|\w+\(?|[(){}]/g)) {
    const parent = open.at(-1);
    if (token.startsWith('"')) parent?.fields.push((current = { name: unescape(token.slice(1, -1)), type: "", fields: [] }));
    else if (token === ")" || token === "}") open.pop();
    else if (token !== "non-null") {
      if (/[({]$/.test(token)) open.push(token === "Struct(" && !current.type ? current : null);
      current.type ||= token.replace(/View$|\($/, "");
    }
  }
  return root;
}

/** Resolves the escape sequences of a Rust string literal. @param {string} text */
const unescape = (text) => text.replace(/\\(?:u\{(\w+)\}|(.))/g, (_, code, /** @type {string} */ letter) =>
  code ? String.fromCodePoint(parseInt(code, 16)) : { n: "\n", r: "\r", t: "\t", 0: "\0" }[letter] ?? letter);

/** Loads metadata on demand and caches it. Dispatches `change` whenever more has been loaded. */
export class Catalog extends EventTarget {
  /** @type {{ name: string, kind: string }[]} */
  tables = [];
  /** @type {string[]} */
  functions = COMMON_FUNCTIONS;
  /** @type {Map<string, Field[]>} The columns by table. The list is empty while it is loading, and after a failure. */
  columns = new Map();

  /** @param {AbortSignal} signal */
  constructor(signal) {
    super();
    this.signal = signal;
  }

  async loadTables() {
    const { logs, views } = await get("/logs", { signal: this.signal });
    this.tables = [
      ...logs.map((/** @type {{ name: string }} */ { name }) => ({ name, kind: "log" })),
      ...views.map((/** @type {string} */ name) => ({ name, kind: "view" })),
    ].sort(byName);
    this.dispatchEvent(new Event("change"));
  }

  async loadFunctions() {
    const { rows } = await query("SHOW FUNCTIONS", this.signal);
    this.functions = [...COMMON_FUNCTIONS, ...new Set(rows.map(([name]) => name).sort())];
    this.dispatchEvent(new Event("change"));
  }

  /** @param {{ name: string, kind: string }} table */
  async loadColumns({ name, kind }) {
    const columns = await describeTable(name, this.signal);
    // `SELECT *` omits the raw value if the other columns contain all of its data.
    if (kind === "log" && !columns.some((column) => column.name === "value")) columns.push(toField("value", "Utf8"));
    this.columns.set(name, columns);
    this.dispatchEvent(new Event("change"));
    return columns;
  }

  /** Returns the cached columns of a table, and starts to load them at the first call. @param {string} name */
  loadedColumns(name) {
    const table = this.tables.find((it) => it.name === name) ?? this.tables.find((it) => it.name.toLowerCase() === name.toLowerCase());
    if (table && !this.columns.has(table.name)) {
      this.columns.set(table.name, []);
      this.loadColumns(table).catch(() => undefined); // Running the query reports the error.
    }
    return this.columns.get(table?.name ?? "") ?? [];
  }
}

/** Returns the tree of tables, and loads the tables. A click on a name calls `insert`. @param {Catalog} catalog @param {(sql: string) => void} insert */
export function tableTree(catalog, insert) {
  /** @param {{ name: string }} item @param {string} type @param {string} sql */
  const entry = ({ name }, type, sql) => element("span", { class: "entry" },
    element("button", { title: `Insert ${sql}`, click: () => insert(sql) }, name), element("span", { class: "quiet" }, type));
  /** @param {Field[]} fields @param {string} prefix @returns {HTMLElement} */
  const list = (fields, prefix) => element("ul", {}, ...fields.map((field) => {
    const path = prefix + identifier(field.name);
    return element("li", {}, entry(field, field.type, path), field.fields.length > 0 && list(field.fields, `${path}.`));
  }));
  const branch = (/** @type {Catalog["tables"][0]} */ table) => {
    const columns = element("div", {}, element("span", { class: "quiet" }, "Loading…"));
    const load = async () => details.open && columns.replaceChildren(await catalog.loadColumns(table).then((fields) => list(fields, ""), errorBox));
    const details = element("details", { toggle: load }, element("summary", { title: table.name }, table.name),
      entry(table, table.kind, identifier(table.name)), columns);
    return details;
  };
  const tables = element("div");
  const draw = () => {
    const matches = catalog.tables.filter(({ name }) => name.toLowerCase().includes(filter.value.toLowerCase()));
    const note = matches.length === 0 ? "No tables." : matches.length > TREE_TABLES_MAX ? "Use the filter to find more tables." : "";
    tables.replaceChildren(...matches.slice(0, TREE_TABLES_MAX).map(branch), element("p", { class: "quiet" }, note));
  };
  const filter = element("input", { type: "search", placeholder: "Filter tables", "aria-label": "Filter tables", input: draw });
  catalog.loadTables().then(draw, (error) => tables.replaceChildren(errorBox(error)));
  return element("aside", { class: "tree", "aria-label": "Tables" }, filter, tables);
}
