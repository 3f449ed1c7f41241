// Indents and highlights JSON. Only whitespace changes, so large integers and duplicate field names are preserved.

import { element } from "./dom.js";

/** Longer text is shown unformatted, because an element for each token would freeze the page. */
const FORMAT_LENGTH_MAX = 1 << 18;

const TOKEN = /"(?:[^"\\]|\\.)*"|[{}[\],:]|[^\s{}[\],:"]+/g;

/** @param {string} token @param {boolean} isName */
function kind(token, isName) {
  if (token.startsWith('"')) return isName ? "name" : "text";
  return /^[-\d]/.test(token) ? "number" : "word";
}

/** Returns `text` formatted as JSON, or unchanged if it is not valid JSON. @param {string} text @returns {HTMLElement} */
export function pretty(text) {
  if (text.length > FORMAT_LENGTH_MAX) return element("pre", {}, text);
  const shown = element("pre", { class: "json" });
  try {
    JSON.parse(text);
  } catch {
    shown.append(text);
    return shown;
  }
  const tokens = text.match(TOKEN) ?? [];
  let depth = 0;
  const indent = () => `\n${"  ".repeat(depth)}`;
  tokens.forEach((token, index) => {
    const [before, after] = [tokens[index - 1], tokens[index + 1]];
    if ("{[".includes(token)) {
      depth += 1;
      shown.append(token, "}]".includes(after) ? "" : indent());
    } else if ("}]".includes(token)) {
      depth -= 1;
      shown.append("{[".includes(before) ? "" : indent(), token);
    } else if (token === ",") shown.append(token, indent());
    else if (token === ":") shown.append(": ");
    else shown.append(element("span", { class: kind(token, after === ":") }, token));
  });
  return shown;
}
