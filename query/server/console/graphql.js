// Runs the GraphQL operations of the editor. All of them use a WebSocket, which a subscription needs.

import { ApiError } from "./api.js";
import { element } from "./dom.js";
import { pretty } from "./json.js";

/** The number of responses of a subscription that the page keeps. */
const RESPONSES_MAX = 100;

/** Returns whether a text is GraphQL. No SQL statement starts with these words or with a brace. @param {string} text */
export const isGraphql = (text) => /^\s*(\{|(query|mutation|subscription|fragment)\b)/.test(text.replace(/^\s*#.*$/gm, ""));

/**
 * Runs an operation, and shows its responses in `output`, the newest first. Resolves when the operation is complete.
 *
 * @param {string} query @param {string | undefined} database @param {HTMLElement} output @param {AbortSignal} signal
 * @returns {Promise<void>}
 */
export function runGraphql(query, database, output, signal) {
  const path = database ? `/graphql/${encodeURIComponent(database)}` : "/graphql";
  const socket = new WebSocket(location.origin.replace(/^http/, "ws") + path, "graphql-transport-ws");
  const responses = element("div", { class: "detail responses" });
  output.replaceChildren(responses);
  /** @type {Promise<void>} */
  const ended = new Promise((resolve, reject) => {
    signal.addEventListener("abort", () => reject(signal.reason));
    socket.onopen = () => socket.send(JSON.stringify({ type: "connection_init", payload: { readOnly: true } }));
    socket.onclose = ({ reason }) => reject(new ApiError({ error: { message: reason || "the query server is unreachable" } }));
    socket.onmessage = ({ data }) => {
      const { type, payload } = JSON.parse(data);
      if (type === "connection_ack") socket.send(JSON.stringify({ type: "subscribe", id: "1", payload: { query } }));
      else if (type === "complete") resolve();
      else if (type === "error") {
        const [{ message, locations, extensions }] = payload;
        reject(new ApiError({ error: { message }, hint: extensions.hint, place: locations && { ...locations[0], length: 1 } }));
      } else if (type === "next") {
        // The text of the payload keeps the digits of large numbers.
        responses.prepend(pretty(data.slice(data.indexOf('"payload":') + '"payload":'.length, -1)));
        responses.children[RESPONSES_MAX]?.remove();
      }
    };
  });
  return ended.finally(() => socket.close());
}
