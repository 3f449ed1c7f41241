// Requests to the query server.

/** The maximum number of result rows that the page keeps. */
const ROWS_MAX = 10_000;

/** The maximum number of result characters that the page keeps. */
const TEXT_MAX = 64 << 20;

/**
 * @typedef {{ name: string, type: string }} Column
 * @typedef {{ columns: Column[], rows: any[][], isTruncated: boolean, warning: string | null }} Result
 * @typedef {{ line: number, column: number, length: number }} SourcePosition
 */

/** An error response of the server, or a failure to reach the server. */
export class ApiError extends Error {
  /** @param {any} body */
  constructor(body) {
    super(body?.error?.message ?? "the server sent an invalid response");
    /** @type {string | undefined} */
    this.code = body?.error?.code;
    /** @type {string | undefined} */
    this.hint = body?.hint;
    /** @type {SourcePosition | undefined} */
    this.position = body?.place;
  }
}

/** Returns whether a request failed because the account lacks a grant. @param {unknown} error */
export const isDenied = (error) => error instanceof ApiError && error.code === "Denied";

/** @param {string} path @param {RequestInit} [options] */
async function request(path, options) {
  let response;
  try {
    response = await fetch(path, options);
  } catch (error) {
    if (options?.signal?.aborted) throw error;
    throw new ApiError({ error: { message: "the query server is unreachable" }, hint: "start it with `pyralog sql --serve`" });
  }
  if (!response.ok) throw new ApiError(await response.json().catch(() => null));
  return response;
}

/** @param {string} path @param {RequestInit} [options] @returns {Promise<any>} */
export async function get(path, options) {
  return (await request(path, options)).json();
}

/** @param {{ sql: string, format: string, args?: unknown[], database?: string }} body @param {AbortSignal} [signal] */
const post = (body, signal) =>
  request("/sql", { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body), signal });

/** Returns the complete result of a query as a file. @param {string} sql @param {string} format @param {string} [database] */
export async function download(sql, format, database) {
  return (await post({ sql, format, database })).blob();
}

/**
 * Runs a query. If the result exceeds the page's limits, cancels the query and returns the first rows.
 *
 * @param {string} sql
 * @param {AbortSignal} signal
 * @param {unknown[]} [args] The values of `$1`, `$2` and so on.
 * @param {string} [database]
 * @returns {Promise<Result>}
 */
export async function query(sql, signal, args = [], database = undefined) {
  const response = await post({ sql, args, database, format: "json" }, signal);
  const reader = /** @type {ReadableStream} */ (response.body).pipeThrough(new TextDecoderStream()).getReader();
  /** @type {Result} */
  const result = { columns: [], rows: [], isTruncated: false, warning: response.headers.get("Pyralog-Warning") };
  let [rest, received, isFirst] = ["", 0, true];
  for (let part = await reader.read(); !part.done; part = await reader.read()) {
    received += part.value.length;
    const lines = (rest + part.value).split("\n");
    rest = lines.pop() ?? "";
    for (const line of lines) {
      // The document has one line for the columns, one for each row, and a last line with the count or an error.
      if (isFirst) result.columns = JSON.parse(`${line}]}`).columns;
      else if (line.startsWith("[")) result.rows.push(parse(line.replace(/,$/, "")));
      else if (line.startsWith("]") && !line.startsWith('],"count"')) throw new ApiError(JSON.parse(`{"rows":[${line}`));
      isFirst = false;
      if (result.rows.length > ROWS_MAX || received > TEXT_MAX) {
        await reader.cancel();
        return { ...result, rows: result.rows.slice(0, ROWS_MAX), isTruncated: true };
      }
    }
  }
  return result;
}

/** Parses JSON. An integer that is too large for a JavaScript number becomes a string. @param {string} text */
export function parse(text) {
  if (!/\d{16}/.test(text)) return JSON.parse(text);
  /** @type {(this: any, key: string, value: any, context?: { source: string }) => any} */
  const keepDigits = (_, value, context) =>
    typeof value === "number" && Number.isInteger(value) && !Number.isSafeInteger(value) && context ? context.source : value;
  return JSON.parse(text, keepDigits);
}
