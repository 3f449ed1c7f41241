// The Server page: the load of the log server, consumer group lag, and running queries.

import { get } from "./api.js";
import { brief, bytes, count, duration, element, timestamp } from "./dom.js";
import { errorBox, facts, poll, reportIn, showStatus, table, update } from "./page.js";

/** @param {HTMLElement} page @param {AbortSignal} signal */
export function showServer(page, signal) {
  const [summary, queries, groups, cores] = [element("section"), element("section"), element("section"), element("section")];
  page.append(element("h1", {}, "Server"), summary, queries, element("section", {}, element("h2", {}, "Consumer groups"), groups), cores);

  // Groups require a separate permission, so they are polled separately.
  poll(2000, signal, async () => {
    const rows = (await get("/groups", { signal })).groups.map((/** @type {any} */ group) => [group.group, group.log,
      group.behind === null ? "The log was replaced." : count(group.behind), timestamp(group.committed_ms), group.reader]);
    update(groups, table(["Group", "Log", "Lag in records", "Last commit", "Consumer"], rows, "No consumer groups."));
  }, reportIn(groups));

  /** @type {any} */
  let previous = null;
  poll(1000, signal, async () => {
    const status = { ...(await get("/status", { signal })), at: performance.now() };
    const seconds = previous ? (status.at - previous.at) / 1000 : Infinity;
    update(summary, ...status.problems.map(errorBox),
      facts([["Address", status.server], ["Version", status.version], ["Uptime", duration(status.uptime_ms)], ["Logs", count(status.logs)]]));
    const load = status.cores.map((/** @type {any} */ core, /** @type {number} */ index) => {
      const rate = (/** @type {string} */ name) => Math.max(0, core[name] - (previous?.cores[index]?.[name] ?? core[name])) / seconds;
      return [core.core, count(core.partitions), count(core.connections), `${brief(rate("requests"))}/s`,
        `${brief(rate("appended_records"))}/s`, `${bytes(rate("appended_bytes"))}/s`, `${bytes(rate("fetched_bytes"))}/s`,
        `${bytes(core.memory_bytes)} of ${bytes(core.memory_bytes_max)}`, duration(core.append_p99_us / 1000)];
    });
    update(cores, element("h2", {}, "Cores"),
      table(["Core", "Partitions", "Connections", "Requests", "New records", "New bytes", "Read", "Memory", "Append p99"], load));
    const running = status.queries.map((/** @type {any} */ query) => [element("code", {}, query.sql.slice(0, 300)), query.state, duration(query.ms),
      element("button", { "data-query": query.id, click: () => get(`/queries/${query.id}`, { method: "DELETE" }).catch(showStatus) }, "Cancel")]);
    update(queries, element("h2", {}, "Queries"), table(["Query", "State", "Time", ""], running, "No running queries."));
    previous = status;
  }, reportIn(summary));
}
