// The editor: a query, its answer as a table, and a chart where one fits.

import { ask, download, get, ROWS_MAX, Refusal } from "./api.js";
import { chart, isNumber } from "./chart.js";
import { count, duration, element } from "./dom.js";
import { Grid } from "./grid.js";
import { pretty } from "./json.js";
import { complaint, quoted, sqlPage } from "./page.js";

/** Queries that are remembered. */
const REMEMBERED = 30;

/** Where the browser keeps them. */
const STORE = "pyralog.queries";

let runs = false;

/** Runs the next query that a link of this console leads to. What comes from elsewhere waits for the user. */
export function runNext() {
  runs = true;
}

/** @returns {string[]} */
function remembered() {
  try {
    return JSON.parse(localStorage.getItem(STORE) ?? "[]");
  } catch {
    return [];
  }
}

/** @param {HTMLElement} page @param {string} given @param {AbortSignal} signal */
export function showSql(page, given, signal) {
  /** @type {AbortController | null} */
  let running = null;
  const editor = element("textarea", {
    "aria-label": "Query", spellcheck: "false", autocapitalize: "off", rows: 6, "data-key": "/",
    placeholder: "SELECT status, count(*) AS n FROM access GROUP BY 1",
    keydown: (/** @type {KeyboardEvent} */ event) => {
      if (event.key !== "Enter" || !(event.ctrlKey || event.metaKey)) return;
      event.preventDefault();
      run();
    },
  });
  editor.value = given || remembered()[0] || "";
  const button = element("button", { class: "main", title: "Ctrl+Enter", click: () => (running ? running.abort() : run()) }, "Run");
  const state = element("span", { class: "quiet", role: "status" });
  const save = element("select", { "aria-label": "Save the whole answer", change: () => keep() },
    element("option", { value: "" }, "Save as…"),
    ...["csv", "ndjson", "parquet", "arrow"].map((format) => element("option", {}, format)));
  const recent = element("select", { "aria-label": "Recent queries", change: () => { editor.value = recent.value; editor.focus(); } });
  const names = element("div", { class: "names" });
  const logs = element("select", { "aria-label": "Columns of a log", change: () => describe() });
  const output = element("div", { class: "output" });
  page.append(
    element("h1", { class: "hidden" }, "SQL"),
    editor,
    element("div", { class: "bar" }, button, state, element("span", { class: "space" }), logs, recent, save),
    names, output);
  recall();
  editor.focus();
  get("/logs", { signal }).then((found) => {
    const tables = [...found.views, ...found.logs.map((/** @type {{ name: string }} */ log) => log.name)];
    const options = tables.slice(0, 1000).map((name) => element("option", {}, name));
    logs.append(element("option", { value: "" }, "Columns of…"), ...options);
  }).catch(() => undefined);
  signal.addEventListener("abort", () => running?.abort());

  function recall() {
    const options = remembered().map((sql) => element("option", { value: sql }, sql.replace(/\s+/g, " ").slice(0, 80)));
    recent.replaceChildren(element("option", { value: "" }, "Recent…"), ...options);
  }

  /** Shows the columns of the chosen log; a click puts one into the query. */
  async function describe() {
    names.replaceChildren();
    if (!logs.value) return;
    try {
      const answer = await ask(`SELECT * FROM ${quoted(logs.value)} LIMIT 0`, signal);
      const buttons = [{ name: logs.value, type: "log" }, ...answer.columns].map(({ name, type }) => {
        const text = /^[A-Za-z_]\w*$/.test(name) ? name : quoted(name);
        return element("button", { title: type.slice(0, 200), click: () => { editor.setRangeText(text, editor.selectionStart, editor.selectionEnd, "end"); editor.focus(); } }, name);
      });
      names.replaceChildren(...buttons);
    } catch (error) {
      if (!signal.aborted) names.replaceChildren(complaint(/** @type {Error} */ (error)));
    }
  }

  async function keep() {
    const format = save.value;
    save.value = "";
    try {
      state.textContent = "Saving…";
      const file = URL.createObjectURL(await download(editor.value, format));
      element("a", { href: file, download: `answer.${format}` }).click();
      setTimeout(() => URL.revokeObjectURL(file), 60_000);
      state.textContent = "Saved";
    } catch (error) {
      state.textContent = "";
      output.replaceChildren(complaint(/** @type {Error} */ (error)));
    }
  }

  async function run() {
    const sql = editor.value.trim();
    if (!sql || running) return;
    const stop = new AbortController();
    running = stop;
    button.textContent = "Stop";
    const began = performance.now();
    const watch = setInterval(() => (state.textContent = duration(performance.now() - began)), 200);
    history.replaceState(null, "", sqlPage(sql));
    try {
      localStorage.setItem(STORE, JSON.stringify([sql, ...remembered().filter((other) => other !== sql)].slice(0, REMEMBERED)));
      recall();
    } catch { /* The browser keeps nothing: then there is no history. */ }
    try {
      const answer = await ask(sql, stop.signal);
      const rows = answer.isCut ? `The first ${count(ROWS_MAX)} rows` : answer.rows.length === 1 ? "1 row" : `${count(answer.rows.length)} rows`;
      state.textContent = `${rows} in ${duration(performance.now() - began)}`;
      output.replaceChildren(...show(answer, output.clientWidth - 34));
    } catch (error) {
      state.textContent = stop.signal.aborted ? "Stopped" : "";
      if (!stop.signal.aborted) output.replaceChildren(...explain(/** @type {Error} */ (error), sql));
    } finally {
      clearInterval(watch);
      running = null;
      button.textContent = "Run";
    }
  }

  /** What is wrong, with the place in the query. @param {Error} error @param {string} sql */
  function explain(error, sql) {
    const place = error instanceof Refusal ? error.place : undefined;
    const line = place && sql.split("\n")[place.line - 1];
    if (!place || line === undefined) return [complaint(error)];
    const [start, end] = [place.column - 1, place.column - 1 + place.length];
    const marked = element("pre", {}, line.slice(0, start), element("mark", {}, line.slice(start, end) || " "), line.slice(end));
    const box = complaint(error);
    box.append(marked);
    return [box];
  }

  if (runs && given) run();
  runs = false;
}

/** The answer for people. @param {import("./api.js").Answer} answer @param {number} width */
function show(answer, width) {
  const { columns, rows } = answer;
  if (columns.map(({ name }) => name).join() === "plan_type,plan") return [element("pre", {}, ...rows.map((row) => row[1]))];
  const detail = element("aside", { class: "detail", "aria-label": "Row", hidden: true });
  const sample = rows.slice(0, 200);
  const text = (/** @type {any} */ value) => (typeof value === "object" && value !== null ? JSON.stringify(value) : value);
  /** @type {Grid<any[]>} */
  const grid = new Grid("Answer", columns.map(({ name, type }, index) => {
    const widest = sample.reduce((most, row) => Math.max(most, String(text(row[index]) ?? "").length), name.length);
    return {
      name,
      width: index === columns.length - 1 && !isNumber(type) ? undefined : Math.min(40, widest + 2),
      isNumber: isNumber(type),
      cell: (row) => (row[index] === null ? element("span", { class: "quiet" }, "null") : String(text(row[index])).slice(0, 300)),
      order: (row) => row[index] ?? "",
    };
  }), {
    select: (row) => {
      detail.hidden = false;
      detail.replaceChildren(element("dl", {}, ...columns.flatMap(({ name }, index) =>
        [element("dt", {}, name), element("dd", {}, typeof row[index] === "string" ? pretty(row[index]) : pretty(JSON.stringify(row[index])))])));
    },
  });
  grid.show(rows);
  return [chart(answer, width), element("div", { class: "split" }, grid.element, detail)].filter((part) => part !== null);
}
