// The Actors page: the supervision tree of the query server.

import { get } from "./api.js";
import { count, duration, element } from "./dom.js";
import { poll, reportIn, showStatus, table, update } from "./page.js";

/**
 * @typedef {{ id: number, parent: number | null, name: string, path: string, account: string | null, state: string,
 *   age_ms: number, restarts: number, failures: number, last_failure: string | null }} Actor
 */

/** @param {HTMLElement} page @param {AbortSignal} signal */
export function showActors(page, signal) {
  const tree = element("section");
  page.append(element("h1", {}, "Actors"), tree);

  poll(2000, signal, async () => {
    /** @type {Actor[]} */
    const actors = (await get("/actors", { signal })).actors;
    // A user who is not an administrator sees only some subtrees.
    const depths = new Map();
    const rows = actors.map((actor) => {
      const depth = (depths.get(actor.parent) ?? -1) + 1;
      depths.set(actor.id, depth);
      const kill = () => get(`/actors/${actor.id}`, { method: "DELETE" }).catch(showStatus);
      return [element("code", { title: actor.path }, "\u00a0\u00a0\u00a0".repeat(depth) + actor.name), actor.id, actor.account ?? "", actor.state,
        duration(actor.age_ms), count(actor.restarts), count(actor.failures), actor.last_failure ?? "",
        actor.path.split("/").length > 2 ? element("button", { "data-actor": actor.id, click: kill }, "Kill") : ""];
    });
    update(tree, table(["Actor", "Id", "Account", "State", "Age", "Restarts", "Failures below", "Last failure", ""], rows,
      "You have no open sessions. The grant admin:query shows all actors."));
  }, reportIn(tree));
}
