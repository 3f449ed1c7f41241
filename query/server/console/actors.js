// The Actors page: the supervision tree of each query server in the flock.

import { get } from "./api.js";
import { count, duration, element } from "./dom.js";
import { errorBox, poll, reportIn, showStatus, table, update } from "./page.js";

/**
 * @typedef {{ server: string, id: number, parent: number | null, name: string, path: string, account: string | null, state: string,
 *   age_ms: number, restarts: number, failures: number, last_failure: string | null }} Actor
 */

/** @param {HTMLElement} page @param {AbortSignal} signal */
export function showActors(page, signal) {
  const trees = element("section");
  page.append(element("h1", {}, "Actors"), trees);

  poll(2000, signal, async () => {
    /** @type {{ server: string, actors: Actor[] }} */
    const { server, actors } = await get("/actors", { signal });
    update(trees, ...[...new Set([server, ...actors.map((it) => it.server)])].flatMap((name) =>
      [element("h2", {}, name === server ? `${name} (this server)` : name), tree(actors.filter((it) => it.server === name))]));
  }, reportIn(trees));
}

/** @param {Actor[]} actors The actors of one server. Each is followed by its descendants. */
function tree(actors) {
  if (actors[0]?.state === "unreachable") return errorBox(`The server is unreachable: ${actors[0].last_failure}`);
  // A user who is not an administrator sees only some subtrees.
  const depths = new Map();
  const rows = actors.map((actor) => {
    const depth = (depths.get(actor.parent) ?? -1) + 1;
    depths.set(actor.id, depth);
    const kill = () => get(`/actors/${actor.id}?${new URLSearchParams({ server: actor.server })}`, { method: "DELETE" }).catch(showStatus);
    return [element("code", { title: actor.path }, "\u00a0\u00a0\u00a0".repeat(depth) + actor.name), actor.id, actor.account ?? "", actor.state,
      duration(actor.age_ms), count(actor.restarts), count(actor.failures), actor.last_failure ?? "",
      actor.path.split("/").length > 2 ? element("button", { "data-actor": actor.id, click: kill }, "Kill") : ""];
  });
  return table(["Actor", "Id", "Account", "State", "Age", "Restarts", "Failures below", "Last failure", ""], rows,
    "You have no open sessions. The grant admin:query shows all actors.");
}
