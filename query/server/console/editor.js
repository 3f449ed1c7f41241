// An SQL editor with highlighting and completion.
//
// A textarea with transparent text covers a highlighted copy of that text. The browser therefore provides selection, undo, input
// methods and screen reader support. Both elements must have the same font, padding and line wrapping.

import { complete } from "./completion.js";
import { element } from "./dom.js";
import { isGraphql } from "./graphql.js";
import { tokenize } from "./tokens.js";

/** Longer text is neither highlighted nor completed, because both process the whole text at each keystroke. */
const HIGHLIGHT_LENGTH_MAX = 20_000;

export class Editor {
  /** @type {import("./completion.js").Completion | null} Null while the user has not requested suggestions. */
  completion = null;
  selected = 0;
  /** Whether Enter accepts the selected suggestion. Enter starts a new line if the list has only opened by itself. */
  isChoosing = false;

  highlighted = element("pre", { "aria-hidden": "true" });
  list = element("ul", { id: "suggestions", role: "listbox", "aria-label": "Suggestions", hidden: true });
  input = element("textarea", {
    "aria-label": "Query", "aria-autocomplete": "list", "aria-controls": "suggestions", "data-key": "/",
    spellcheck: "false", autocapitalize: "off", autocomplete: "off", placeholder: "SELECT status, count(*) AS n FROM access GROUP BY 1",
    input: (/** @type {InputEvent} */ event) => this.onInput(event),
    keydown: (/** @type {KeyboardEvent} */ event) => this.onKey(event),
    blur: () => this.close(),
    click: () => this.close(),
  });
  element = element("div", { class: "editor" }, element("div", { class: "scroller" }, element("div", {}, this.highlighted, this.input)), this.list);

  /** @param {import("./catalog.js").Catalog} catalog @param {() => void} run Called on Ctrl+Enter. */
  constructor(catalog, run) {
    this.catalog = catalog;
    this.run = run;
    catalog.addEventListener("change", () => this.completion && this.suggest());
    // Without the function names, the editor still completes everything else.
    this.input.addEventListener("keydown", () => catalog.loadFunctions().catch(() => undefined), { once: true });
  }

  get value() {
    return this.input.value;
  }

  set value(sql) {
    this.input.value = sql;
    this.highlight();
  }

  /** Replaces the selection, as an edit that the user can undo. @param {string} text */
  insert(text) {
    this.input.focus();
    const space = /[\p{L}\p{N}_"*]/u.test(this.value[this.input.selectionStart - 1] ?? "") ? " " : "";
    // execCommand is deprecated, but its replacement setRangeText clears the undo history.
    document.execCommand("insertText", false, space + text);
    this.close();
  }

  highlight() {
    const parts = this.value.length > HIGHLIGHT_LENGTH_MAX ? [this.value]
      : tokenize(this.value).map(({ kind, text }) => element("span", { class: `token-${kind}` }, text));
    // Without the extra newline, an empty last line would have no height.
    this.highlighted.replaceChildren(...parts, "\n");
  }

  /** @param {InputEvent} event */
  onInput(event) {
    this.highlight();
    const isEditingName = event.inputType === "insertText" || (event.inputType === "deleteContentBackward" && this.completion);
    this.selected = 0;
    this.isChoosing = false;
    if (isEditingName && /[\p{L}\p{N}_."]/u.test(this.value[this.input.selectionStart - 1] ?? "")) this.suggest();
    else this.close();
  }

  /** @param {KeyboardEvent} event */
  onKey(event) {
    if (event.isComposing) return;
    const { key } = event;
    const length = this.completion?.suggestions.length ?? 0;
    if (key === "Enter" && (event.ctrlKey || event.metaKey)) {
      this.close();
      this.run();
    } else if (key === " " && event.ctrlKey) {
      this.isChoosing = true;
      this.suggest();
    } else if (length > 0 && (key === "ArrowDown" || key === "ArrowUp")) {
      this.isChoosing = true;
      this.selected = (this.selected + (key === "ArrowDown" ? 1 : length - 1)) % length;
      this.drawList();
    } else if (length > 0 && ((key === "Tab" && !event.shiftKey) || (key === "Enter" && this.isChoosing))) this.accept(this.selected);
    else if (length > 0 && key === "Escape") this.close();
    else {
      if (/^(Arrow|Page|Home|End)/.test(key)) this.close();
      return;
    }
    event.preventDefault();
    event.stopPropagation();
  }

  suggest() {
    if (this.value.length > HIGHLIGHT_LENGTH_MAX || isGraphql(this.value)) return this.close();
    const previous = this.isChoosing && this.completion?.suggestions[this.selected]?.text;
    this.completion = complete(this.value, this.input.selectionStart, this.catalog);
    this.selected = Math.max(0, this.completion.suggestions.findIndex(({ text }) => text === previous));
    this.drawList();
  }

  /** @param {number} index */
  accept(index) {
    if (!this.completion) return;
    const { start, end, suggestions } = this.completion;
    const { text } = suggestions[index];
    this.input.setSelectionRange(start, text.endsWith("(") && this.value[end] === "(" ? end + 1 : end);
    this.insert(text);
  }

  close() {
    this.completion = null;
    this.drawList();
  }

  drawList() {
    const { start = 0, suggestions = [] } = this.completion ?? {};
    this.list.hidden = suggestions.length === 0;
    this.list.replaceChildren(...suggestions.map(({ name, detail }, index) => element("li", {
      id: `suggestion-${index}`, role: "option", "aria-selected": String(index === this.selected),
      // A click would move the focus first, which closes the list.
      mousedown: (/** @type {MouseEvent} */ event) => { event.preventDefault(); this.accept(index); },
    }, element("span", {}, name), element("span", { class: "quiet" }, detail))));
    if (this.list.hidden) return this.input.removeAttribute("aria-activedescendant");
    this.input.setAttribute("aria-activedescendant", `suggestion-${this.selected}`);
    const [anchor, box] = [this.positionOf(start), this.element.getBoundingClientRect()];
    this.list.style.left = `${Math.max(0, Math.min(anchor.left - box.left, box.width - this.list.offsetWidth))}px`;
    this.list.style.top = `${Math.min(anchor.bottom - box.top, box.height) + 4}px`;
    this.list.children[this.selected].scrollIntoView({ block: "nearest" });
  }

  /** Returns the screen position of the character at `offset`. @param {number} offset */
  positionOf(offset) {
    const range = new Range();
    for (const child of this.highlighted.childNodes) {
      const text = /** @type {Text} */ (child.firstChild ?? child);
      if (offset >= 0 && offset < text.length) {
        range.setStart(text, offset);
        range.setEnd(text, offset + 1);
      }
      offset -= text.length;
    }
    return range.getBoundingClientRect();
  }
}
