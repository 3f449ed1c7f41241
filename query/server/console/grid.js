// A table of any length: only the rows in sight are in the page. Arrows move the selection, and Enter opens it.

import { element } from "./dom.js";

/** Height of a row in pixels, as in the style sheet. */
const ROW = 28;

/** Rows that are drawn together, so that most steps of scrolling draw nothing. */
const BLOCK = 10;

/**
 * @template T
 * @typedef {object} Column
 * @property {string} name
 * @property {(row: T) => import("./dom.js").Child} cell
 * @property {number} [width] Characters; without it, the column takes what is left.
 * @property {boolean} [isNumber]
 * @property {(row: T) => string | number} [order] What rows are sorted by when the head is clicked.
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
    /** The first row that is in the page. */
    this.drawn = 0;
    /** @type {{ column: Column<T>, isDown: boolean } | null} */
    this.sorting = null;
    // The row is found by its place, because it may have been drawn again between press and release.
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
      keydown: (/** @type {KeyboardEvent} */ event) => this.press(event),
    }, this.table);
    new ResizeObserver(() => this.draw()).observe(this.element);
    this.drawHead();
  }

  /** Shows these rows. The selection stays where it is. @param {T[]} rows */
  show(rows) {
    this.rows = rows;
    this.sort();
    this.selected = Math.min(this.selected, rows.length - 1);
    this.draw();
  }

  sort() {
    const order = this.sorting?.column.order;
    if (!order) return;
    const sign = this.sorting?.isDown ? -1 : 1;
    this.rows = this.rows.toSorted((a, b) => {
      const [left, right] = [order(a), order(b)];
      return left === right ? 0 : left < right ? -sign : sign;
    });
  }

  drawHead() {
    const cells = this.columns.map((column) => {
      const isSorted = this.sorting?.column === column;
      const direction = this.sorting?.isDown ? "descending" : "ascending";
      const sort = () => {
        this.sorting = { column, isDown: isSorted ? !this.sorting?.isDown : Boolean(column.isNumber) };
        this.sort();
        this.drawHead();
        this.draw();
      };
      const name = column.order ? element("button", { click: sort }, column.name) : column.name;
      return element("th", { scope: "col", class: column.isNumber && "number", "aria-sort": isSorted && direction }, name);
    });
    this.head.replaceChildren(...cells);
  }

  /** The first row that has to be in the page. */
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
  press(event) {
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
