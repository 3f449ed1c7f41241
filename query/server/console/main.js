// The pages of the console and the keys that lead to them.

import { get } from "./api.js";
import { showLog } from "./log.js";
import { showLogs } from "./logs.js";
import { say } from "./page.js";
import { showServer } from "./server.js";
import { showSql } from "./sql.js";

const page = /** @type {HTMLElement} */ (document.getElementById("page"));
let left = new AbortController();

/** Shows the page of the address. */
function open() {
  left.abort();
  left = new AbortController();
  const { signal } = left;
  const [path, rest = ""] = location.hash.slice(2).split("?", 2);
  const [name, log] = path.split("/", 2);
  page.replaceChildren();
  page.className = name || "logs";
  say("");
  if (name === "sql") showSql(page, new URLSearchParams(rest).get("q") ?? "", signal);
  else if (name === "server") showServer(page, signal);
  else if (log) showLog(page, decodeURIComponent(log), signal);
  else showLogs(page, signal);
  for (const link of document.querySelectorAll("nav a")) {
    const isHere = link.getAttribute("href") === `#/${name || "logs"}`;
    if (isHere) link.setAttribute("aria-current", "page");
    else link.removeAttribute("aria-current");
  }
  document.title = `${log ? decodeURIComponent(log) : { sql: "SQL", server: "Server" }[name] ?? "Logs"} – Pyralog`;
}

/** Keys that lead somewhere, outside of texts: `g` and a letter, or `/` for the search of a page. */
let isGoing = false;
addEventListener("keydown", (event) => {
  const isWriting = event.target instanceof Element && event.target.matches("input, textarea, select");
  if (event.key === "Escape" && isWriting) /** @type {HTMLElement} */ (event.target).blur();
  if (isWriting || event.ctrlKey || event.metaKey || event.altKey) return;
  const goal = isGoing && { l: "#/logs", s: "#/sql", v: "#/server" }[event.key];
  isGoing = event.key === "g";
  if (goal) {
    event.preventDefault();
    location.hash = goal;
  } else if (event.key === "/") {
    event.preventDefault();
    /** @type {HTMLElement | null} */ (page.querySelector('[data-key="/"]'))?.focus();
  }
});

addEventListener("hashchange", open);
open();
get("/whoami").then(({ account }) => document.getElementById("account")?.append(account), say);
