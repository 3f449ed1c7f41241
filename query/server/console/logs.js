// The Logs page: all logs with their sizes and growth rates.

import { get } from "./api.js";
import { sparkline } from "./chart.js";
import { brief, bytes, count, element } from "./dom.js";
import { Grid } from "./grid.js";
import { byName, emptyState, logPage, poll } from "./page.js";

/** The number of samples in a sparkline. */
const HISTORY = 40;

/**
 * @typedef {{ name: string, partitions: number, records: number | null, bytes: number | null,
 *   records_per_second: number | null, bytes_per_second: number | null }} Log The figures are null while a partition is unavailable.
 */

/** @param {HTMLElement} page @param {AbortSignal} signal */
export function showLogs(page, signal) {
  /** @type {Log[]} */
  let logs = [];
  /** @type {Map<string, number[]>} */
  const rates = new Map();
  const rate = (/** @type {number | null} */ number, /** @type {(n: number) => string} */ text) => (number ? `${text(number)}/s` : "");
  /** @type {Grid<Log>} */
  const grid = new Grid("Logs", [
    { name: "Log", cell: (log) => element("a", { href: logPage(log.name), tabindex: -1 }, log.name), order: (log) => log.name },
    { name: "Records", width: 14, isNumber: true, cell: (log) => (log.records === null ? "unavailable" : count(log.records)), order: (log) => log.records ?? -1 },
    { name: "Size", width: 9, isNumber: true, cell: (log) => (log.bytes === null ? "" : bytes(log.bytes)), order: (log) => log.bytes ?? -1 },
    { name: "Partitions", width: 10, isNumber: true, cell: (log) => count(log.partitions), order: (log) => log.partitions },
    { name: "New records", width: 11, isNumber: true, cell: (log) => rate(log.records_per_second, brief), order: (log) => log.records_per_second ?? -1 },
    { name: "New bytes", width: 11, isNumber: true, cell: (log) => rate(log.bytes_per_second, bytes), order: (log) => log.bytes_per_second ?? -1 },
    { name: "Trend", width: 14, cell: (log) => sparkline(rates.get(log.name) ?? []) },
  ], { open: (log) => (location.hash = logPage(log.name)) });

  const filter = element("input", {
    type: "search", placeholder: "Filter  /", "aria-label": "Filter logs by name", "data-key": "/", input: () => draw(),
    keydown: (/** @type {KeyboardEvent} */ event) => {
      if (event.key !== "Enter" && event.key !== "ArrowDown") return;
      event.preventDefault();
      grid.element.focus();
      grid.select(0);
    },
  });
  const summary = element("span", { class: "quiet" });
  const empty = emptyState("No logs yet", "To create a log from a file with one JSON document per line, run:",
    "pyralog log create access\npyralog produce access < access.ndjson");
  empty.hidden = true;
  page.append(element("div", { class: "bar" }, element("h1", {}, "Logs"), filter, summary), empty, grid.element);

  function draw() {
    const wanted = filter.value.toLowerCase();
    const shown = logs.filter((log) => log.name.toLowerCase().includes(wanted));
    const records = shown.reduce((sum, log) => sum + (log.records_per_second ?? 0), 0);
    summary.textContent = `${count(shown.length)} ${shown.length === 1 ? "log" : "logs"}${records ? `, ${brief(records)} new records/s` : ""}`;
    empty.hidden = logs.length > 0;
    grid.element.hidden = logs.length === 0;
    grid.show(shown);
  }

  poll(2000, signal, async () => {
    logs = (await get("/logs", { signal })).logs.sort(byName);
    for (const log of logs) {
      const history = rates.get(log.name) ?? [];
      history.push(log.records_per_second ?? 0);
      if (history.length > HISTORY) history.shift();
      rates.set(log.name, history);
    }
    draw();
  });
}
