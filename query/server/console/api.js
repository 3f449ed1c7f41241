// Requests to the server that this page comes from.

/** Most rows of an answer that the page holds. */
export const ROWS_MAX = 10_000;

/** Most characters of an answer that the page holds. */
const TEXT_MAX = 64 << 20;

/**
 * @typedef {{ name: string, type: string }} Column
 * @typedef {{ columns: Column[], rows: any[][], isCut: boolean }} Answer
 * @typedef {{ line: number, column: number, length: number }} Place
 */

/** What the server says instead of an answer. */
export class Refusal extends Error {
  /** @param {any} document */
  constructor(document) {
    super(document?.error?.message ?? "the server gave an answer that is none");
    /** @type {string | undefined} */
    this.hint = document?.hint;
    /** @type {Place | undefined} */
    this.place = document?.place;
  }
}

/** @param {string} path @param {RequestInit} [options] */
async function request(path, options) {
  let response;
  try {
    response = await fetch(path, options);
  } catch (error) {
    if (options?.signal?.aborted) throw error;
    throw new Refusal({ error: { message: "the server of this page does not answer" }, hint: "`pyralog sql --serve` starts it" });
  }
  if (!response.ok) throw new Refusal(await response.json().catch(() => null));
  return response;
}

/** @param {string} path @param {RequestInit} [options] @returns {Promise<any>} */
export async function get(path, options) {
  return (await request(path, options)).json();
}

/** @param {string} sql @param {string} format @param {AbortSignal} [signal] */
const question = (sql, format, signal) => ({
  method: "POST",
  headers: { "Content-Type": "application/json" },
  body: JSON.stringify({ sql, format }),
  signal,
});

/** The answer to a query as a file. @param {string} sql @param {string} format */
export async function download(sql, format) {
  return (await request("/sql", question(sql, format))).blob();
}

/**
 * The answer to a query, or as much of it as the page can hold. The query ends there.
 *
 * @param {string} sql
 * @param {AbortSignal} [signal]
 * @returns {Promise<Answer>}
 */
export async function ask(sql, signal) {
  const stop = new AbortController();
  signal?.addEventListener("abort", () => stop.abort());
  const response = await request("/sql", question(sql, "json", stop.signal));
  const reader = /** @type {ReadableStream} */ (response.body).pipeThrough(new TextDecoderStream()).getReader();
  /** @type {Answer} */
  const answer = { columns: [], rows: [], isCut: false };
  let [rest, seen, isFirst] = ["", 0, true];
  for (let part = await reader.read(); !part.done; part = await reader.read()) {
    seen += part.value.length;
    const lines = (rest + part.value).split("\n");
    rest = lines.pop() ?? "";
    for (const line of lines) {
      // The document has a line for its columns, one for each row, and one for its end.
      if (isFirst) answer.columns = JSON.parse(`${line}]}`).columns;
      else if (line.startsWith("[")) answer.rows.push(parse(line.replace(/,$/, "")));
      else if (line.startsWith("]") && !line.startsWith('],"count"')) throw new Refusal(JSON.parse(`{"rows":[${line}`));
      isFirst = false;
      if (answer.rows.length > ROWS_MAX || seen > TEXT_MAX) {
        stop.abort();
        answer.rows.splice(ROWS_MAX);
        answer.isCut = true;
        return answer;
      }
    }
  }
  return answer;
}

/** Reads JSON. An integer with more digits than a number here can hold stays text. @param {string} text */
function parse(text) {
  if (!/\d{16}/.test(text)) return JSON.parse(text);
  /** @type {(this: any, key: string, value: any, context?: { source: string }) => any} */
  const keep = (_, value, context) =>
    typeof value === "number" && Number.isInteger(value) && !Number.isSafeInteger(value) && context ? context.source : value;
  return JSON.parse(text, keep);
}
