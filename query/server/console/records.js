// Reads and searches the records of a log with SQL.

import { ApiError, query } from "./api.js";
import { quoted } from "./page.js";

/** The number of offsets that one search query scans. Each query reports progress and shows its matches. */
const SEARCH_WINDOW = 200_000;

/** After a search for words that took less than this many milliseconds, as it does with an index, the next window is larger. */
const QUICK_MS = 150;
const WINDOW_GROWTH = 8;

/** Headers are selected as two lists, because a JSON object would lose duplicate names and null values. */
const COLUMNS = "_partition, _offset, _time, _key, map_keys(_headers) AS names, map_values(_headers) AS headers, value";

/**
 * @typedef {{ partition: number, offset: number, time: string, key: string | null, headers: [string, string | null][], value: string | null }} LogRecord
 * @typedef {{ text: string, isWords: boolean }} SearchText A full-text query of the values, or else a literal text in any part of a record.
 * @typedef {{ partition: number, start: number, end: number }} OffsetRange The end is exclusive.
 */

/** @param {string} log @param {OffsetRange} range */
const select = (log, { partition, start, end }) =>
  `SELECT ${COLUMNS} FROM ${quoted(log)} WHERE _partition = ${partition} AND _offset >= ${start} AND _offset < ${end}`;

/** Returns the records in `ranges`, oldest first. @param {string} log @param {OffsetRange[]} ranges @param {AbortSignal} signal */
export async function read(log, ranges, signal) {
  const parts = ranges.filter(({ start, end }) => start < end).map((range) => select(log, range));
  if (parts.length === 0) return { records: [], isTruncated: false };
  const result = await query(parts.join("\nUNION ALL\n"), signal);
  return { records: inTimeOrder(toRecords(result)), isTruncated: result.isTruncated };
}

/**
 * Searches `ranges` from the newest record backwards, ignoring case, until it has about `limit` matches.
 * Yields the matches of each query together with the ranges that remain to be searched.
 *
 * @param {string} log
 * @param {SearchText} wanted
 * @param {OffsetRange[]} ranges
 * @param {number} limit
 * @param {AbortSignal} signal
 */
export async function* search(log, { text, isWords }, ranges, limit, signal) {
  const remaining = [...ranges];
  const widths = ranges.map(() => SEARCH_WINDOW);
  for (let found = 0; found < limit && size(remaining) > 0;) {
    const share = Math.ceil((limit - found) / remaining.filter(({ start, end }) => start < end).length);
    for (const [index, range] of remaining.entries()) {
      if (range.start >= range.end) continue;
      const window = { ...range, start: Math.max(range.start, range.end - widths[index]) };
      const started = performance.now();
      const result = await (isWords ? searchWords : searchWindow)(select(log, window), text, share, signal);
      if (isWords && performance.now() - started < QUICK_MS) widths[index] = Math.min(widths[index] * WINDOW_GROWTH, range.end);
      const records = toRecords(result);
      const isPartial = result.isTruncated || records.length === share;
      remaining[index] = { ...range, end: isPartial ? records[records.length - 1].offset : window.start };
      found += records.length;
      yield { records, remaining: [...remaining] };
    }
  }
}

/** Returns the number of offsets in `ranges`. @param {OffsetRange[]} ranges */
export const size = (ranges) => ranges.reduce((sum, { start, end }) => sum + end - start, 0);

/** Returns whether a search for words in a log would use an index. @param {string} log @param {AbortSignal} signal */
export async function hasWordIndex(log, signal) {
  const { rows } = await query(`SHOW INDEXES FROM ${quoted(log)}`, signal);
  return rows.some((row) => row[2] === "USING inverted (value) WITH (tokenizer='default')");
}

/** @param {string} selection @param {string} text @param {number} limit @param {AbortSignal} signal */
const searchWords = (selection, text, limit, signal) =>
  query(`${selection} AND match(value, $1) ORDER BY _offset DESC LIMIT ${limit}`, signal, [text]);

/** @param {string} selection @param {string} text @param {number} limit @param {AbortSignal} signal */
async function searchWindow(selection, text, limit, signal) {
  /** @param {string[]} parts @param {string} regex */
  const run = (parts, regex) => query(
    `${selection} AND (${parts.map((part) => `regexp_like(${part}, $1)`).join(" OR ")}) ORDER BY _offset DESC LIMIT ${limit}`, signal, [regex]);
  const headers = ["map_keys(_headers)", "map_values(_headers)"];
  try {
    const result = await run(["value", "_key", ...headers.map((list) => `array_to_string(${list}, chr(10))`)], textPattern(text));
    if (!result.columns.some(isBinary)) return result;
  } catch (error) {
    if (!(error instanceof ApiError) || !["InvalidQuery", "QueryFailed"].includes(error.code ?? "")) throw error;
  }
  // A column is binary if any of its values is not UTF-8. Text functions reject it, so search its hexadecimal form, which is slower.
  const lists = headers.map((list) => `CAST(arrow_cast(${list}, 'List(Binary)') AS VARCHAR)`);
  const hex = (/** @type {string} */ form) => toHex(new TextEncoder().encode(form));
  return run(["encode(value, 'hex')", "encode(_key, 'hex')", ...lists], `(?:^|[\\[ ])(?:[0-9a-f]{2})*${pattern(text, hex)}`);
}

/**
 * Returns a regular expression that matches `text` literally, in Rust and in JavaScript.
 *
 * The capture group keeps DataFusion from rewriting the expression as a LIKE pattern, in which a backslash would be an escape.
 *
 * @param {string} text
 */
const textPattern = (text) => `(${pattern(text, (form) => form.replace(/[\\^$.*+?()[\]{}|]/g, "\\$&"))})`;

/** Returns a regular expression for the part of a match to highlight. @param {SearchText} wanted */
export function highlight({ text, isWords }) {
  if (!isWords) return new RegExp(textPattern(text));
  const words = (text.match(/[\p{L}\p{N}]+/gu) ?? []).filter((word) => !["AND", "OR", "NOT"].includes(word));
  return new RegExp(`(?<![A-Za-z0-9])(?:${words.map(textPattern).join("|") || "(?!)"})`);
}

/** Matches each character in either case, and also as a JSON escape such as `\u00fc`. @param {string} text @param {(form: string) => string} encode */
function pattern(text, encode) {
  return [...text].map((character) => {
    const forms = [character, character.toLowerCase(), character.toUpperCase()].filter((form) => form.length === character.length).flatMap((form) => {
      const units = form.split("").map((unit) => `\\u${unit.charCodeAt(0).toString(16).padStart(4, "0")}`).join("");
      return form < "\x80" ? [form] : [form, units, units.replace(/[a-f]/g, (digit) => digit.toUpperCase())];
    });
    return `(?:${[...new Set(forms)].map(encode).join("|")})`;
  }).join("");
}

/** @param {import("./api.js").Result} result @returns {LogRecord[]} */
function toRecords({ columns, rows }) {
  const [key, , header, value] = columns.slice(3).map(decoder);
  return rows.map((row) => ({
    partition: row[0], offset: row[1], time: row[2], key: key(row[3]), value: value(row[6]),
    headers: (row[4] ?? []).map((/** @type {string} */ name, /** @type {number} */ index) => [name, header(row[5][index])]),
  }));
}

/** Sorts records by time, but keeps the records of each partition in offset order. @param {LogRecord[]} records */
export function inTimeOrder(records) {
  /** @type {Map<number, number>} */
  const latest = new Map();
  const keyed = records.toSorted((a, b) => a.offset - b.offset).map((record) => {
    const time = Math.max(Date.parse(record.time) || 0, latest.get(record.partition) ?? -Infinity);
    latest.set(record.partition, time);
    return { time, record };
  });
  return keyed.sort((a, b) => a.time - b.time).map(({ record }) => record);
}

/** @param {import("./api.js").Column} column */
const isBinary = ({ type }) => type.includes("Binary");

/** @param {Uint8Array} bytes */
const toHex = (bytes) => Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");

/**
 * Returns a function that converts the values of a column to text. The server sends a binary column in hexadecimal, even those
 * values that are valid UTF-8.
 *
 * @param {import("./api.js").Column} column
 * @returns {(value: string | null) => string | null}
 */
export function decoder(column) {
  const utf8 = new TextDecoder("utf-8", { fatal: true });
  return (value) => {
    if (value === null || !isBinary(column)) return value;
    try {
      return utf8.decode(new Uint8Array(value.length / 2).map((_, index) => parseInt(value.slice(2 * index, 2 * index + 2), 16)));
    } catch {
      return `0x${value}`;
    }
  };
}
