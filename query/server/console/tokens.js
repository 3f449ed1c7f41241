// Splits SQL text into tokens for highlighting and completion. Incomplete text is valid input.

import { quoted } from "./page.js";

/** The keywords in the order in which completion offers them. */
export const KEYWORDS = new Set(`SELECT FROM WHERE GROUP ORDER BY LIMIT AS AND OR NOT NULL IS IN ON JOIN HAVING DESC ASC DISTINCT WITH CASE WHEN
  THEN ELSE END LIKE ILIKE BETWEEN INTERVAL CAST TRY_CAST LEFT RIGHT INNER OUTER FULL CROSS ASOF NATURAL LATERAL USING UNION ALL EXCEPT INTERSECT
  EXISTS ANY OFFSET OF OVER PARTITION WINDOW QUALIFY FILTER ROWS RANGE UNBOUNDED PRECEDING FOLLOWING CURRENT ROW NULLS FIRST LAST TRUE FALSE
  VALUES RECURSIVE EXTRACT AT ZONE EXPLAIN ANALYZE DESCRIBE SHOW TABLE TABLES COLUMNS FUNCTIONS BIGINT INTEGER DOUBLE DECIMAL BOOLEAN VARCHAR`.split(/\s+/));

/** The groups are in the order of `KINDS`. The last group matches any character, so the tokens cover the whole text. */
const TOKEN = /(\s+)|(--.*|\/\*[^]*?(?:\*\/|$))|('(?:[^']|'')*'?|\$\$[^]*?(?:\$\$|$))|("(?:[^"]|"")*"?)|(\$?\d+(?:\.\d*)?(?:e[+-]?\d+)?)|([\p{L}_][\p{L}\p{N}_]*)|([^])/giu;
const KINDS = ["space", "comment", "string", "quoted", "number", "word", "symbol"];

/** @typedef {{ kind: string, text: string, start: number, end: number }} Token The kind is one of `KINDS`, `keyword` or `function`. */

/** @param {string} sql @returns {Token[]} */
export function tokenize(sql) {
  return Array.from(sql.matchAll(TOKEN), (match) => {
    const [text, start, end] = [match[0], match.index, match.index + match[0].length];
    let kind = KINDS[match.slice(1).findIndex((group) => group !== undefined)];
    if (kind === "word" && sql[start - 1] !== ".") kind = KEYWORDS.has(text.toUpperCase()) ? "keyword" : sql[end] === "(" ? "function" : kind;
    return { kind, text, start, end };
  });
}

/** Returns a name as an SQL identifier, with quotes only if it needs them. @param {string} name */
export const identifier = (name) => (/^[A-Za-z_]\w*$/.test(name) && !KEYWORDS.has(name.toUpperCase()) ? name : quoted(name));

/** Returns the name that an identifier denotes. @param {string} text */
export const unquoted = (text) => (text.startsWith('"') ? text.slice(1).replace(/""?/g, (quotes) => quotes.slice(1)) : text);
