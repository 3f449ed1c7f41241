// Parts that all pages share: polling, error messages, tables and links.

import { ApiError, isDenied } from "./api.js";
import { element } from "./dom.js";

/** @typedef {import("./dom.js").Child} Child */

/**
 * Calls `refresh` periodically until the user leaves the page. The interval grows if the server is slow.
 *
 * @param {number} intervalMs
 * @param {AbortSignal} signal
 * @param {() => Promise<void>} refresh
 * @param {(error: unknown) => void} [report] Receives the error of each call, or null after a successful call.
 */
export async function poll(intervalMs, signal, refresh, report = showStatus) {
  while (!signal.aborted) {
    const started = performance.now();
    const error = document.hidden ? undefined : await refresh().then(() => null, (error) => error);
    if (error !== undefined && !signal.aborted) report(error);
    // Every denied request is audited, so do not repeat it.
    if (isDenied(error)) return;
    await new Promise((resolve) => setTimeout(resolve, Math.max(intervalMs, 5 * (performance.now() - started))));
  }
}

/** Shows an error in the page header, or clears the header if `error` is null. @param {unknown} error */
export function showStatus(error) {
  const status = /** @type {HTMLElement} */ (document.getElementById("state"));
  const hint = error instanceof ApiError && error.hint ? `: ${error.hint}` : "";
  const text = (error instanceof Error ? error.message : String(error ?? "")) + hint;
  if (status.textContent !== text) status.textContent = status.title = text;
}

/** Returns a box with an error message and its hint. @param {unknown} error */
export function errorBox(error) {
  const message = error instanceof Error ? error.message : String(error);
  const [title, detail] = isDenied(error) ? ["Permission denied", message] : [message, error instanceof ApiError && error.hint];
  return element("div", { class: "error", role: "alert" }, element("strong", {}, title), detail && element("p", {}, ...withCode(detail)));
}

/** Shows the commands that a message puts in backticks as code. @param {string} text */
const withCode = (text) => text.split(/`([^`]+)`/).map((part, index) => (index % 2 ? element("code", {}, part) : part));

/** Returns a `report` function for `poll`, which shows a missing permission in `container`. @param {HTMLElement} container */
export const reportIn = (container) => (/** @type {unknown} */ error) =>
  isDenied(error) ? container.replaceChildren(errorBox(error)) : showStatus(error);

/** Replaces the content of `container` only if it differs, so that polling keeps the selection. @param {HTMLElement} container @param {...Node} children */
export function update(container, ...children) {
  const old = container.childNodes;
  if (old.length !== children.length || children.some((child, index) => !child.isEqualNode(old[index]))) container.replaceChildren(...children);
}

/** Returns a small table. @param {string[]} names @param {Child[][]} rows @param {string} [empty] The text of a table without rows. */
export function table(names, rows, empty = "None.") {
  const body = rows.map((cells) => element("tr", {}, ...cells.map((cell) => element("td", {}, cell))));
  if (rows.length === 0) body.push(element("tr", {}, element("td", { colspan: names.length, class: "quiet" }, empty)));
  return element("div", { class: "table" }, element("table", {},
    element("thead", {}, element("tr", {}, ...names.map((name) => element("th", { scope: "col" }, name)))),
    element("tbody", {}, ...body)));
}

/** Returns a row of labelled values. @param {[string, Child][]} pairs */
export const facts = (pairs) => element("dl", { class: "facts" },
  ...pairs.map(([name, value]) => element("div", {}, element("dt", {}, name), element("dd", {}, value))));

/** Returns the content of a page that has nothing to list. @param {string} title @param {string} text @param {string} commands */
export const emptyState = (title, text, commands) =>
  element("div", { class: "empty" }, element("h2", {}, title), element("p", {}, text), element("pre", {}, commands));

/** Orders logs by name, with internal logs last. @param {{ name: string }} a @param {{ name: string }} b */
export const byName = (a, b) => Number(a.name.startsWith("_")) - Number(b.name.startsWith("_")) || a.name.localeCompare(b.name);

/** Returns the URL of a log's page. @param {string} log */
export const logPage = (log) => `#/logs/${encodeURIComponent(log)}`;

/** Returns the URL that opens a query in the editor. @param {string} sql @param {string} [database] */
export const sqlPage = (sql, database) => `#/sql?${new URLSearchParams({ q: sql, ...(database && { database }) })}`;

/** Quotes an SQL identifier. @param {string} name */
export const quoted = (name) => `"${name.replaceAll('"', '""')}"`;
