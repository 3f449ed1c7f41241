// The console's router and its global keyboard shortcuts.

import { showAccounts } from "./accounts.js";
import { showActors } from "./actors.js";
import { get } from "./api.js";
import { showCluster } from "./cluster.js";
import { showDatabases } from "./databases.js";
import { showLog } from "./log.js";
import { showLogs } from "./logs.js";
import { showStatus } from "./page.js";
import { showSchemas } from "./schemas.js";
import { showServer } from "./server.js";
import { showSql } from "./sql.js";

/** @type {Map<string, (page: HTMLElement, signal: AbortSignal) => void>} */
const PAGES = new Map([["logs", showLogs], ["sql", showSql], ["schemas", showSchemas], ["accounts", showAccounts],
  ["databases", showDatabases], ["cluster", showCluster], ["server", showServer], ["actors", showActors]]);

const page = /** @type {HTMLElement} */ (document.getElementById("page"));
const links = [...document.querySelectorAll("a")].filter((link) => link.closest("nav"));
let navigation = new AbortController();

/** Shows the page that the URL names, and cancels the requests of the previous page. */
function route() {
  navigation.abort();
  navigation = new AbortController();
  const [first, second = ""] = location.hash.slice(2).split("?")[0].split("/");
  const name = PAGES.has(first) ? first : "logs";
  // Unlike decodeURIComponent, URLSearchParams accepts a malformed escape sequence.
  const log = first === "logs" && new URLSearchParams(`log=${second}`).get("log");
  page.replaceChildren();
  showStatus(null);
  for (const link of links) {
    link.ariaCurrent = link.hash === `#/${name}` ? "page" : null;
    if (link.ariaCurrent) document.title = `${log || link.textContent} – Pyralog`;
  }
  if (log) showLog(page, log, navigation.signal);
  else PAGES.get(name)?.(page, navigation.signal);
}

// Outside of input fields, `g` and a letter open a page, and `/` focuses the page's search box or editor.
let followsG = false;
addEventListener("keydown", (event) => {
  const isTyping = event.target instanceof Element && event.target.matches("input, textarea, select");
  if (event.key === "Escape" && isTyping) /** @type {HTMLElement} */ (event.target).blur();
  if (isTyping || event.ctrlKey || event.metaKey || event.altKey) return;
  const link = followsG && links.find(({ title }) => title === `g ${event.key}`);
  followsG = event.key === "g";
  if (link) location.hash = link.hash;
  else if (event.key === "/") /** @type {HTMLElement | null} */ (page.querySelector('[data-key="/"]'))?.focus();
  else return;
  event.preventDefault();
});

addEventListener("hashchange", route);
route();
get("/whoami").then(({ account }) => document.getElementById("account")?.append(account), showStatus);
