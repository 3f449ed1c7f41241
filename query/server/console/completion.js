// Computes the completions at a position in SQL text.

import { identifier, KEYWORDS, tokenize, unquoted } from "./tokens.js";

/** The maximum number of suggestions. Typing more of the name narrows the list. */
const SUGGESTIONS_MAX = 50;

/** The keywords that start a clause. A comma continues the list of the nearest one. */
const CLAUSE = /^(SELECT|FROM|WHERE|BY|HAVING|ON|USING|LIMIT)$/i;

/**
 * @typedef {import("./tokens.js").Token} Token
 * @typedef {{ name: string, text: string, detail: string }} Suggestion `text` is inserted, and `name` is matched and shown.
 * @typedef {{ start: number, end: number, suggestions: Suggestion[] }} Completion A suggestion replaces the text from `start` to `end`.
 */

/**
 * Uses only the metadata that the catalog has already loaded, so a slow server never delays typing.
 *
 * @param {string} sql
 * @param {number} caret
 * @param {import("./catalog.js").Catalog} catalog
 * @returns {Completion}
 */
export function complete(sql, caret, catalog) {
  const all = tokenize(sql);
  const current = all.find(({ start, end }) => start < caret && caret <= end);
  if (current && ["comment", "string", "number"].includes(current.kind)) return { start: caret, end: caret, suggestions: [] };
  const start = current && isName(current) ? current.start : caret;
  // A quote that the user has just opened extends to the end of the text, or to the start of another quoted name.
  const end = current && isName(current) && /^("[^"\s]*"|[^"]*)$/.test(current.text) ? current.end : caret;
  const tokens = [...tokenize(sql.slice(0, start)), { kind: "word", text: "", start, end }, ...tokenize(sql.slice(end))]
    .filter(({ kind }) => kind !== "space" && kind !== "comment");
  const prefix = unquoted(sql.slice(start, caret)).toLowerCase();
  const candidates = candidatesAt(tokens, tokens.findIndex(({ text }) => text === ""), catalog)
    .filter(({ name }) => name.toLowerCase().startsWith(prefix));
  const isExact = (/** @type {Suggestion} */ { name }) => Number(name.toLowerCase() === prefix);
  const unique = [...new Map(candidates.map((it) => [it.text, it])).values()];
  return { start, end, suggestions: unique.sort((a, b) => isExact(b) - isExact(a)).slice(0, SUGGESTIONS_MAX) };
}

/** @param {Token[]} tokens @param {number} index @param {import("./catalog.js").Catalog} catalog @returns {Suggestion[]} */
function candidatesAt(tokens, index, catalog) {
  if (isTablePosition(tokens, index)) return catalog.tables.map(({ name, kind }) => ({ name, text: identifier(name), detail: kind }));
  const tables = tokens.flatMap((token, at) => {
    if (!isName(token) || !isTablePosition(tokens, at)) return [];
    const alias = tokens[at + (tokens[at + 1]?.text.toUpperCase() === "AS" ? 2 : 1)];
    const fields = catalog.loadedColumns(unquoted(token.text));
    return [token, alias].filter((it) => it && isName(it)).map(({ text }) => ({ name: unquoted(text), type: "table", fields }));
  });
  let columns = tables.flatMap(({ fields }) => fields);
  const path = [];
  for (let at = index; tokens[at - 1]?.text === "." && tokens[at - 2]; at -= 2) path.unshift(unquoted(tokens[at - 2].text).toLowerCase());
  if (path.length > 0) columns = [...tables, ...columns];
  for (const part of path) columns = columns.find(({ name }) => name.toLowerCase() === part)?.fields ?? [];
  const names = columns.map(({ name, type }) => ({ name, text: identifier(name), detail: type }));
  if (path.length > 0) return names;
  return [
    ...names,
    ...[...KEYWORDS].map((name) => ({ name, text: name, detail: "keyword" })),
    ...catalog.functions.map((name) => ({ name, text: `${name}(`, detail: "function" })),
  ];
}

/** @param {Token} token */
const isName = ({ kind }) => ["word", "quoted", "keyword", "function"].includes(kind);

/** Returns whether the token at `index` must be a table name. @param {Token[]} tokens @param {number} index */
function isTablePosition(tokens, index) {
  const previous = tokens[index - 1]?.text ?? "";
  if (previous === ",") return /^FROM$/i.test(tokens.findLast(({ text }, at) => at < index && CLAUSE.test(text))?.text ?? "");
  return /^(FROM|JOIN|DESCRIBE)$/i.test(previous) && !/^EXTRACT$/i.test(tokens[index - 4]?.text ?? "");
}
