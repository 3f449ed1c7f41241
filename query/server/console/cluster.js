// The Cluster page: the nodes with their health and versions, and the leaders of Raft groups and partitions.

import { get } from "./api.js";
import { count, element } from "./dom.js";
import { byName, emptyState, errorBox, facts, poll, reportIn, table, update } from "./page.js";

/**
 * @typedef {{ id: string, name: string, address: string, rack: string, voter: boolean, state: string,
 *   problem: string | null, version: string | null }} ClusterNode
 * @typedef {{ leader: string | null, nodes: string[] }} Replicated A Raft group or a partition.
 * @typedef {{ nodes: ClusterNode[], groups: (Replicated & { group: number, partitions: number })[] }} Cluster
 */

/** @param {HTMLElement} page @param {AbortSignal} signal */
export function showCluster(page, signal) {
  /** @type {Cluster} */
  let cluster = { nodes: [], groups: [] };
  const [overview, partitions] = [element("section"), element("div")];
  const logs = element("select", { "aria-label": "Log", change: () => showPartitions() });
  const leaders = element("section", { hidden: true }, element("div", { class: "bar" }, element("h2", {}, "Partition leaders"), logs), partitions);
  page.append(element("h1", {}, "Cluster"), overview, leaders);

  async function showPartitions() {
    const log = logs.value;
    const content = await get(`/logs/${encodeURIComponent(log)}/replicas`, { signal }).then((found) => table(["Partition", "Leader", "Replicas"],
      found.partitions.map((/** @type {Replicated & { partition: number }} */ it) => [it.partition, ...placement(cluster, it)])), errorBox);
    if (log === logs.value) update(partitions, content);
  }

  poll(2000, signal, async () => {
    cluster = await get("/cluster", { signal });
    if (cluster.nodes.length === 0) {
      const status = await get("/status", { signal });
      update(overview, ...status.problems.map(errorBox), emptyState("This server is not part of a cluster",
        `${status.server} is a standalone server of version ${status.version}. To create a cluster, stop the server and run:`, "pyralog cluster init --data-dir DIR"));
      return;
    }
    update(overview, ...describe(cluster));
    if (logs.length === 0) logs.append(...(await get("/logs", { signal })).logs.sort(byName).map((/** @type {{ name: string }} */ log) => element("option", {}, log.name)));
    leaders.hidden = logs.length === 0;
    if (logs.value) await showPartitions();
  }, reportIn(overview));
}

/** @param {Cluster} cluster */
function describe(cluster) {
  const { nodes, groups } = cluster;
  const isHealthy = (/** @type {ClusterNode} */ node) => node.state === "ok" && !node.problem;
  const rows = nodes.map((node) => [
    node.name, element("span", { class: isHealthy(node) ? "health good" : "health bad" }, node.problem ?? node.state),
    node.id === groups[0]?.leader ? "leader" : node.voter ? "voter" : "learner", node.version ?? "unknown", node.address, node.rack, node.id,
  ]);
  const versions = new Set(nodes.flatMap((node) => node.version ?? []));
  return [
    facts([["Healthy nodes", `${nodes.filter(isHealthy).length} of ${nodes.length}`], ["Leader", groups[0] && placement(cluster, groups[0])[0]],
      [versions.size > 1 ? "Versions" : "Version", [...versions].sort().join(", ") || "unknown"]]),
    element("h2", {}, "Nodes"),
    table(["Node", "Health", "Role", "Version", "Address", "Rack", "Id"], rows),
    element("h2", {}, "Raft groups"),
    table(["Group", "Leader", "Members", "Partitions"], groups.map((it) => [it.group || "0 (global)", ...placement(cluster, it), count(it.partitions)])),
  ];
}

/** Returns the names of the leader and of all replicas. @param {Cluster} cluster @param {Replicated} replicated */
function placement(cluster, { leader, nodes }) {
  // Names need not be unique. An ambiguous name is replaced by the node id.
  const name = (/** @type {string} */ id) => {
    const found = cluster.nodes.find((node) => node.id === id)?.name;
    return cluster.nodes.filter((node) => node.name === found).length === 1 ? found : id;
  };
  return [leader === null ? element("span", { class: "bad" }, "no leader") : name(leader), nodes.map(name).sort().join(", ")];
}
