// A virtualized table: only the visible rows are in the DOM. Arrow keys move the selection, and Enter opens the selected row.

import { element } from "./dom.js";

/** The height of a row in pixels. It must match the style sheet. */
const ROW = 28;

/** Rows are rendered in blocks of this size, so that most scroll events render nothing. */
const BLOCK = 10;

/**
 * @template T
 * @typedef {object} Column
 * @property {string} name
 * @property {(row: T) => import("./dom.js").Child} cell
 * @property {number} [width] The width in characters. By default, the column fills the remaining space.
 * @property {boolean} [isNumber]
 * @property {(row: T) => string | number} [order] Returns the sort key, which a click on the column header uses.
 */

/** @template T */
export class Grid {
  /**
   * @param {string} label
   * @param {Column<T>[]} columns
   * @param {{ select?: (row: T) => void, open?: (row: T) => void }} [actions]
   */
  constructor(label, columns, actions = {}) {
    this.columns = columns;
    this.actions = actions;
    /** @type {T[]} */
    this.rows = [];
    this.selected = -1;
    /** The index of the first row in the DOM. */
    this.drawn = 0;
    /** @type {{ column: Column<T>, isDescending: boolean } | null} */
    this.sorting = null;
    // Find the row by its coordinates, because it may have been rendered again between mousedown and mouseup.
    this.body = element("tbody", {
      click: (/** @type {MouseEvent} */ event) => this.select(Math.floor((event.clientY - this.body.getBoundingClientRect().top) / ROW)),
    });
    this.head = element("tr");
    const widths = columns.map(({ width }) => {
      const column = element("col");
      if (width) column.style.width = `calc(${width}ch + 1.5rem)`;
      return column;
    });
    this.table = element("table", {}, element("colgroup", {}, ...widths), element("thead", {}, this.head), this.body);
    const least = columns.map(({ width }) => `${width ?? 24}ch + 1.5rem`).join(" + ");
    this.table.style.minWidth = `calc(${least})`;
    if (columns.some(({ width }) => !width)) this.table.style.width = "100%";
    this.element = element("div", {
      class: "grid",
      tabindex: 0,
      role: "region",
      "aria-label": label,
      scroll: () => this.first() !== this.drawn && this.draw(),
      keydown: (/** @type {KeyboardEvent} */ event) => this.onKey(event),
    }, this.table);
    new ResizeObserver(() => this.draw()).observe(this.element);
    this.drawHead();
  }

  /** Replaces the rows, and keeps the index of the selected row. @param {T[]} rows */
  show(rows) {
    this.rows = rows;
    this.sort();
    this.selected = Math.min(this.selected, rows.length - 1);
    this.draw();
  }

  sort() {
    const order = this.sorting?.column.order;
    if (!order) return;
    const sign = this.sorting?.isDescending ? -1 : 1;
    this.rows = this.rows.toSorted((a, b) => {
      const [left, right] = [order(a), order(b)];
      return left === right ? 0 : left < right ? -sign : sign;
    });
  }

  drawHead() {
    const cells = this.columns.map((column) => {
      const isSorted = this.sorting?.column === column;
      const direction = this.sorting?.isDescending ? "descending" : "ascending";
      const sort = () => {
        this.sorting = { column, isDescending: isSorted ? !this.sorting?.isDescending : Boolean(column.isNumber) };
        this.sort();
        this.drawHead();
        this.draw();
      };
      const name = column.order ? element("button", { click: sort }, column.name) : column.name;
      return element("th", { scope: "col", class: column.isNumber && "number", "aria-sort": isSorted && direction }, name);
    });
    this.head.replaceChildren(...cells);
  }

  /** Returns the index of the first row that must be in the DOM. */
  first() {
    return Math.max(0, Math.floor(this.element.scrollTop / ROW / BLOCK - 0.5)) * BLOCK;
  }

  draw() {
    const first = (this.drawn = this.first());
    const last = Math.min(this.rows.length, first + Math.ceil(this.element.clientHeight / ROW) + 2 * BLOCK);
    const space = (/** @type {number} */ rows) => {
      const spacer = element("tr", { "aria-hidden": "true", class: "space" });
      spacer.style.height = `${rows * ROW}px`;
      return spacer;
    };
    const rows = this.rows.slice(first, last).map((row, index) => this.row(row, first + index));
    this.table.setAttribute("aria-rowcount", String(this.rows.length + 1));
    this.body.replaceChildren(space(first), ...rows, space(this.rows.length - last));
  }

  /** @param {T} row @param {number} index */
  row(row, index) {
    const cells = this.columns.map((column) => element("td", { class: column.isNumber && "number" }, column.cell(row)));
    const isSelected = index === this.selected;
    return element("tr", {
      "aria-rowindex": index + 2,
      "aria-selected": isSelected && "true",
    }, ...cells);
  }

  /** @param {number} index */
  select(index) {
    this.selected = Math.max(0, Math.min(index, this.rows.length - 1));
    const [top, view] = [this.selected * ROW, this.element.clientHeight - 2 * ROW];
    if (top < this.element.scrollTop) this.element.scrollTop = top;
    if (top > this.element.scrollTop + view) this.element.scrollTop = top - view;
    this.draw();
    const row = this.rows[this.selected];
    if (row !== undefined) this.actions.select?.(row);
  }

  /** @param {KeyboardEvent} event */
  onKey(event) {
    if (event.target !== this.element || event.ctrlKey || event.metaKey || event.altKey) return;
    const page = Math.max(1, Math.floor(this.element.clientHeight / ROW) - 2);
    /** @type {Record<string, number>} */
    const moves = {
      ArrowDown: this.selected + 1,
      ArrowUp: this.selected - 1,
      PageDown: this.selected + page,
      PageUp: this.selected - page,
      Home: 0,
      End: this.rows.length - 1,
    };
    if (event.key === "Enter" && this.rows[this.selected] !== undefined) this.actions.open?.(this.rows[this.selected]);
    else if (event.key in moves) this.select(moves[event.key]);
    else return;
    event.preventDefault();
  }
}
