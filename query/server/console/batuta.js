// Runs the Batuta programs of the editor, through the SQL statement `BATUTA`.

import { parse, query } from "./api.js";

/** Returns whether a text starts with a comment or a form of Batuta. SQL can also start with a parenthesis. @param {string} text */
const isBatuta = (text) => /^\s*(;+ |#lang |\((?![\s(]*(select|with|values)\b))/i.test(text);

/** Returns the SQL statement that runs the text of the editor. @param {string} text */
export const statement = (text) => (isBatuta(text) ? `BATUTA '${text.replaceAll("'", "''")}'` : text);

/**
 * Runs SQL or Batuta. If a program returns a sequence of maps, each map becomes a row.
 *
 * @param {string} text @param {AbortSignal} signal @param {string} [database]
 */
export async function runText(text, signal, database) {
  const result = await query(statement(text), signal, [], database);
  const value = isBatuta(text) && result.rows.length ? parse(result.rows[0][0]) : null;
  if (!Array.isArray(value) || !value.length || !value.every((row) => row?.constructor === Object)) return result;
  const names = [...new Set(value.flatMap(Object.keys))];
  const isNumeric = (/** @type {string} */ name) => value.every((row) => typeof (row[name] ?? 0) === "number");
  const columns = names.map((name) => ({ name, type: isNumeric(name) ? "Float64" : "Utf8" }));
  return { ...result, columns, rows: value.map((row) => names.map((name) => row[name] ?? null)) };
}
