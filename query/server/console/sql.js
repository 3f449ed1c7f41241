// The SQL page: the tree of tables, the editor, and the result as a table and a chart or graph.

import { ApiError, download, get, query } from "./api.js";
import { runText, statement } from "./batuta.js";
import { Catalog, tableTree } from "./catalog.js";
import { chart, isNumber } from "./chart.js";
import { count, duration, element } from "./dom.js";
import { Editor } from "./editor.js";
import { graphFigure } from "./graph.js";
import { isGraphql, runGraphql } from "./graphql.js";
import { Grid } from "./grid.js";
import { pretty } from "./json.js";
import { errorBox, sqlPage } from "./page.js";

/** The number of queries in the history. */
const HISTORY_MAX = 30;

/** The key of the history in the browser's local storage. It holds the queries of one account. */
const HISTORY_KEY = "pyralog.queries";

let runsOnOpen = false;

/** Makes the page run its query the next time it opens. A link from another site never runs a query by itself. */
export function runNext() {
  runsOnOpen = true;
}

/** @param {HTMLElement} page @param {AbortSignal} signal */
export async function showSql(page, signal) {
  const runsLink = runsOnOpen;
  runsOnOpen = false;
  // If the account is unknown, the page has no history. Running a query reports the error.
  const account = await get("/whoami", { signal }).then((caller) => caller.account, () => undefined);
  if (signal.aborted) return;
  /** @type {AbortController | null} */
  let running = null;
  const parameters = new URLSearchParams(location.hash.replace(/^[^?]*/, ""));
  const [linked, databases] = [parameters.get("q"), databaseMenu(parameters.get("database") ?? "", signal)];
  const database = () => databases.value || undefined;
  const catalog = new Catalog(signal);
  const editor = new Editor(catalog, run);
  const button = element("button", { class: "main", title: "Ctrl+Enter", click: () => (running ? running.abort() : run()) }, "Run");
  const status = element("span", { class: "quiet", role: "status" }, "Ctrl+Enter runs, Ctrl+Space completes");
  const output = element("div", { class: "output" });
  const recent = element("select", { "aria-label": "Recent queries", change: () => {
    editor.value = recent.value;
    recent.value = "";
    editor.input.focus();
  } });
  page.append(element("h1", { class: "hidden" }, "SQL"), element("div", { class: "workbench" },
    element("div", { class: "output" }, editor.element,
      element("div", { class: "bar" }, button, status, element("span", { class: "space" }),
        element("div", { class: "bar" }, databases, recent, saveMenu((format) => download(statement(editor.value), format, database()), editor, status, output))), output),
    tableTree(catalog, (text) => editor.insert(text))));
  const earlier = readHistory(account);
  editor.value = linked || earlier[0] || "";
  editor.input.focus();
  drawHistory(recent, earlier);

  async function run() {
    const sql = editor.value.trim();
    if (!sql || running) return;
    running = new AbortController();
    button.textContent = "Cancel";
    const started = performance.now();
    const timer = setInterval(() => (status.textContent = duration(performance.now() - started)), 200);
    history.replaceState(null, "", sqlPage(sql, database()));
    addToHistory(account, sql);
    drawHistory(recent, readHistory(account));
    try {
      if (isGraphql(sql)) {
        await runGraphql(sql, database(), output, AbortSignal.any([signal, running.signal]));
        status.textContent = `Done in ${duration(performance.now() - started)}`;
        return;
      }
      const result = await runText(sql, AbortSignal.any([signal, running.signal]), database());
      const rows = result.rows.length === 1 ? "1 row" : `${count(result.rows.length)} rows`;
      status.textContent = `${result.isTruncated ? "The first " : ""}${rows} in ${duration(performance.now() - started)}`;
      output.replaceChildren(...showResult(result));
      if (result.warning) output.prepend(element("p", { class: "notice", role: "status" }, result.warning));
    } catch (error) {
      status.textContent = running.signal.aborted ? "Cancelled" : "";
      if (!running.signal.aborted) output.replaceChildren(showError(error, sql));
    } finally {
      clearInterval(timer);
      running = null;
      button.textContent = "Run";
    }
  }

  if (runsLink && linked) run();
}

/** Returns the recent queries of an account, and erases those of any other. @param {string | undefined} account @returns {string[]} */
function readHistory(account) {
  if (account === undefined) return [];
  try {
    const stored = JSON.parse(localStorage.getItem(HISTORY_KEY) ?? "{}");
    if (stored.account === account) return stored.queries;
    localStorage.removeItem(HISTORY_KEY);
  } catch { /* The storage is disabled. */ }
  return [];
}

/** @param {string | undefined} account @param {string} sql */
function addToHistory(account, sql) {
  if (account === undefined) return;
  const queries = [sql, ...readHistory(account).filter((other) => other !== sql)].slice(0, HISTORY_MAX);
  try {
    localStorage.setItem(HISTORY_KEY, JSON.stringify({ account, queries }));
  } catch { /* The storage is full or disabled. The console works without a history. */ }
}

/** @param {HTMLSelectElement} menu @param {string[]} queries */
function drawHistory(menu, queries) {
  const options = queries.map((sql) => element("option", { value: sql }, sql.replace(/\s+/g, " ").slice(0, 80)));
  menu.replaceChildren(element("option", { value: "" }, "Recent…"), ...options);
}

/** Returns a menu of the databases, which is hidden if there are none. @param {string} chosen @param {AbortSignal} signal */
function databaseMenu(chosen, signal) {
  const menu = element("select", { "aria-label": "Database" });
  const fill = (/** @type {string[]} */ names) => {
    const all = [...new Set(["", chosen, ...names])];
    menu.replaceChildren(...all.map((name) => element("option", { value: name, selected: name === chosen }, name || "Database…")));
    menu.hidden = all.length === 1;
  };
  fill([]);
  query("SHOW DATABASES", signal).then(({ rows }) => fill(rows.map(([name]) => name)), () => undefined); // Running a query reports the error.
  return menu;
}

/**
 * Returns a menu that downloads the complete result.
 *
 * @param {(format: string) => Promise<Blob>} fetchResult @param {Editor} editor @param {HTMLElement} status @param {HTMLElement} output
 */
function saveMenu(fetchResult, editor, status, output) {
  const menu = element("select", { "aria-label": "Save the complete result", change: save }, element("option", { value: "" }, "Save as…"),
    ...["csv", "ndjson", "parquet", "arrow"].map((format) => element("option", {}, format)));
  async function save() {
    const [sql, format] = [editor.value, menu.value];
    menu.value = "";
    try {
      status.textContent = "Saving…";
      const file = URL.createObjectURL(await fetchResult(format));
      element("a", { href: file, download: `result.${format}` }).click();
      setTimeout(() => URL.revokeObjectURL(file), 60_000);
      status.textContent = "Saved";
    } catch (error) {
      status.textContent = "";
      output.replaceChildren(showError(error, sql));
    }
  }
  return menu;
}

/** Returns an error box that marks the position of the error in the query. @param {unknown} error @param {string} sql */
function showError(error, sql) {
  const box = errorBox(error);
  const position = error instanceof ApiError ? error.position : undefined;
  const line = position && sql.split("\n")[position.line - 1];
  if (!position || line === undefined) return box;
  const [start, end] = [position.column - 1, position.column - 1 + position.length];
  box.append(element("pre", {}, line.slice(0, start), element("mark", {}, line.slice(start, end) || " "), line.slice(end)));
  return box;
}

/** @param {import("./api.js").Result} result */
function showResult(result) {
  const { columns, rows } = result;
  if (columns.map(({ name }) => name).join() === "plan_type,plan") return rows.map((row) => element("pre", { class: "plan" }, row[1]));
  const detail = element("aside", { class: "detail", "aria-label": "Row" });
  const sample = rows.slice(0, 200);
  const text = (/** @type {any} */ value) => (typeof value === "string" ? value : JSON.stringify(value));
  /** @type {Grid<any[]>} */
  const grid = new Grid("Result", columns.map(({ name, type }, index) => {
    const widest = sample.reduce((most, row) => Math.max(most, text(row[index]).length), name.length);
    return {
      name,
      width: index === columns.length - 1 && !isNumber(type) ? undefined : Math.min(40, widest + 2),
      isNumber: isNumber(type),
      cell: (row) => (row[index] === null ? element("span", { class: "quiet" }, "null") : text(row[index]).slice(0, 300)),
      order: (row) => row[index] ?? "",
    };
  }), {
    select: (row) => detail.replaceChildren(element("dl", {}, ...columns.flatMap(({ name }, index) =>
      [element("dt", {}, name), element("dd", {}, pretty(text(row[index])))]))),
  });
  grid.show(rows);
  return [graphFigure(result) ?? chart(result), element("div", { class: "split" }, grid.element, detail)].filter((part) => part !== null);
}
