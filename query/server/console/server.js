// What the servers are busy with.

import { get } from "./api.js";
import { brief, bytes, count, duration, element } from "./dom.js";
import { repeat, say } from "./page.js";

/** @param {HTMLElement} page @param {AbortSignal} signal */
export function showServer(page, signal) {
  const facts = element("dl", { class: "facts" });
  const problems = element("div");
  const cores = element("tbody");
  const queries = element("tbody");
  const groups = element("tbody");
  const table = (/** @type {string[]} */ names, /** @type {HTMLElement} */ body) => element("table", { class: "plain" },
    element("thead", {}, element("tr", {}, ...names.map((name) => element("th", { scope: "col" }, name)))), body);
  page.append(element("h1", {}, "Server"), problems, facts,
    element("h2", {}, "Queries"), table(["Query", "State", "Time", ""], queries),
    element("h2", {}, "Consumer groups"), table(["Group", "Log", "Records behind", "Last commit", "Reader"], groups),
    element("h2", {}, "Cores"),
    table(["Core", "Partitions", "Connections", "Requests", "New records", "New bytes", "Read", "Memory", "Append, 99th percentile"], cores));

  repeat(2000, signal, async () => {
    // An account may see the server and not the groups.
    const found = await get("/groups", { signal }).catch((error) => ({ groups: [], problem: error.message }));
    const known = found.groups.map((/** @type {any} */ group) => {
      const behind = group.behind === null ? "The log was replaced." : count(group.behind);
      const committed = group.committed_ms === null ? "" : new Date(group.committed_ms).toLocaleString();
      const cells = [group.group, group.log, behind, committed, group.reader ?? ""];
      return element("tr", {}, ...cells.map((cell) => element("td", {}, cell)));
    });
    groups.replaceChildren(...(known.length ? known : [element("tr", {}, element("td", { colspan: 5, class: "quiet" }, found.problem ?? "No group reads a log."))]));
  });

  /** @type {any} */
  let before = null;
  repeat(1000, signal, async () => {
    const now = { ...(await get("/status", { signal })), at: performance.now() };
    const seconds = before ? (now.at - before.at) / 1000 : Infinity;
    const known = [["Address", now.server], ["Version", now.version], ["Running for", duration(now.uptime_ms)], ["Logs", count(now.logs)]];
    facts.replaceChildren(...known.map(([name, value]) => element("div", {}, element("dt", {}, name), element("dd", {}, value))));
    problems.replaceChildren(...now.problems.map((/** @type {string} */ problem) => element("p", { class: "complaint" }, problem)));
    cores.replaceChildren(...now.cores.map((/** @type {any} */ core, /** @type {number} */ index) => {
      const rate = (/** @type {string} */ name) => Math.max(0, core[name] - (before?.cores[index]?.[name] ?? core[name])) / seconds;
      const cells = [core.core, count(core.partitions), count(core.connections), `${brief(rate("requests"))}/s`,
        `${brief(rate("appended_records"))}/s`, `${bytes(rate("appended_bytes"))}/s`, `${bytes(rate("fetched_bytes"))}/s`,
        `${bytes(core.memory_bytes)} of ${bytes(core.memory_bytes_max)}`, duration(core.append_p99_us / 1000)];
      return element("tr", {}, ...cells.map((cell) => element("td", {}, cell)));
    }));
    const rows = now.queries.map((/** @type {any} */ query) => {
      const stop = () => get(`/queries/${query.id}`, { method: "DELETE" }).catch(say);
      return element("tr", {}, element("td", {}, element("code", {}, query.sql.slice(0, 300))), element("td", {}, query.state),
        element("td", {}, duration(query.ms)), element("td", {}, element("button", { click: stop }, "Stop")));
    });
    queries.replaceChildren(...(rows.length ? rows : [element("tr", {}, element("td", { colspan: 4, class: "quiet" }, "No query runs."))]));
    before = now;
  });
}
