// The Accounts page: users, roles and tokens with their grants.

import { get } from "./api.js";
import { element, timestamp } from "./dom.js";
import { emptyState, errorBox, table } from "./page.js";

/** @typedef {{ name: string, kind: string, roles: string[], grants: string[], expires_ms: number | null }} Account */

/** @param {HTMLElement} page @param {AbortSignal} signal */
export async function showAccounts(page, signal) {
  const bar = element("div", { class: "bar" }, element("h1", {}, "Accounts"));
  page.append(bar);
  try {
    const { accounts, complete } = await get("/accounts", { signal });
    if (accounts.length === 0) {
      page.append(emptyState("This server has no accounts", "All clients have full access. The first user enables authentication:", "pyralog user add ann"));
      return;
    }
    const content = element("section");
    const draw = () => content.replaceChildren(...tables(accounts, filter.value.toLowerCase()));
    const filter = element("input", { type: "search", placeholder: "Filter  /", "aria-label": "Filter by name, role or grant", "data-key": "/", input: draw });
    bar.append(filter);
    if (!complete) page.append(element("p", { class: "notice" }, "You can see only your own account, roles and tokens. Listing all accounts requires admin:server."));
    page.append(content);
    draw();
  } catch (error) {
    if (!signal.aborted) page.append(errorBox(error));
  }
}

/** @param {Account[]} accounts @param {string} filter */
function tables(accounts, filter) {
  const ofKind = (/** @type {string} */ kind) => accounts.filter((account) =>
    account.kind === kind && [account.name, ...account.roles, ...account.grants].some((text) => text.toLowerCase().includes(filter)));
  const tags = (/** @type {string[]} */ texts) => element("div", { class: "tags" }, ...texts.map((text) => element("code", {}, text)));
  const expiry = (/** @type {Account} */ { expires_ms }) => expires_ms === null ? "never"
    : expires_ms > Date.now() ? timestamp(expires_ms) : element("span", { class: "bad" }, `expired ${timestamp(expires_ms)}`);
  const members = (/** @type {Account} */ role) => accounts.filter(({ roles }) => roles.includes(role.name)).map(({ name }) => name);
  return [
    element("h2", {}, "Users"),
    table(["User", "Roles", "Grants", "Expires"], ofKind("user").map((user) => [user.name, tags(user.roles), tags(user.grants), expiry(user)])),
    element("h2", {}, "Roles"),
    table(["Role", "Grants", "Members"], ofKind("role").map((role) => [role.name, tags(role.grants), tags(members(role))])),
    element("h2", {}, "Tokens"),
    table(["Token", "User", "Expires"], ofKind("token").map((token) => [token.name, token.name.split("+")[0], expiry(token)])),
  ];
}
