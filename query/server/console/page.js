// What all pages need: repeated questions, errors, and places.

import { element } from "./dom.js";
import { Refusal } from "./api.js";

/**
 * Asks again and again until the page is left. A slow server is asked less often.
 *
 * @param {number} pause Milliseconds.
 * @param {AbortSignal} signal
 * @param {() => Promise<void>} question
 */
export async function repeat(pause, signal, question) {
  while (!signal.aborted) {
    const began = performance.now();
    if (!document.hidden) {
      try {
        await question();
        say("");
      } catch (error) {
        if (!signal.aborted) say(error);
      }
    }
    const took = performance.now() - began;
    await new Promise((done) => setTimeout(done, Math.max(pause, 5 * took)));
  }
}

/** Shows what is wrong above the page, or that nothing is. @param {unknown} error */
export function say(error) {
  const state = /** @type {HTMLElement} */ (document.getElementById("state"));
  const text = error instanceof Error ? error.message : String(error);
  const hint = error instanceof Refusal && error.hint ? `: ${error.hint}` : "";
  if (state.textContent !== text + hint) state.textContent = text + hint;
}

/** An error in the page. @param {Error} error */
export function complaint(error) {
  const hint = error instanceof Refusal ? error.hint : undefined;
  return element("div", { class: "complaint", role: "alert" }, element("strong", {}, error.message), hint && element("p", {}, hint));
}

/** The address of a log's page. @param {string} log */
export const logPage = (log) => `#/logs/${encodeURIComponent(log)}`;

/** The address of the editor with a query in it. @param {string} sql */
export const sqlPage = (sql) => `#/sql?${new URLSearchParams({ q: sql })}`;

/** A name as SQL has it. @param {string} name */
export const quoted = (name) => `"${name.replaceAll('"', '""')}"`;
