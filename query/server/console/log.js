// The page of one log: browses its records from any offset or time, searches them, and follows new records.

import { get } from "./api.js";
import { describeTable } from "./catalog.js";
import { bytes, count, element } from "./dom.js";
import { Grid } from "./grid.js";
import { pretty } from "./json.js";
import { errorBox, poll, quoted, sqlPage, table, update } from "./page.js";
import { hasWordIndex, highlight, inTimeOrder, read, search, size } from "./records.js";
import { runNext } from "./sql.js";

/** The number of records on a page, across all partitions. */
const PAGE = 200;

/** The number of records that the page keeps while it follows the log. */
const FOLLOWED_MAX = 2000;

/** The maximum number of partitions that are shown together. In a larger log, the user selects one partition. */
const MERGED_MAX = 32;

/** The maximum length of a search text, which keeps its regular expression small. */
const SEARCH_LENGTH_MAX = 200;

const PLACEHOLDERS = { literal: "Keys, values and headers  /", words: 'word "a phrase" prefix* -not  /' };

/** The bucket sizes for counting by time, in milliseconds and as SQL intervals. @type {[number, string][]} */
const BUCKETS = [[1, "1 millisecond"], [10, "10 milliseconds"], [100, "100 milliseconds"], [1e3, "1 second"], [1e4, "10 seconds"],
  [6e4, "1 minute"], [6e5, "10 minutes"], [3.6e6, "1 hour"], [2.16e7, "6 hours"], [8.64e7, "1 day"], [6.048e8, "7 days"]];

/**
 * @typedef {{ partition: number, low: number, high: number, offset?: number, bytes: number, core: number,
 *   failed: boolean, damaged_ranges: number }} Partition
 * @typedef {import("./records.js").LogRecord} LogRecord
 * @typedef {import("./records.js").OffsetRange} OffsetRange
 * @typedef {{ text: string, isWords: boolean, total: number, pages: OffsetRange[][], remaining: OffsetRange[] }} Search
 *   `pages` holds the ranges that were unsearched at the start of each page, up to the current page.
 */

/** @param {HTMLElement} page @param {string} log @param {AbortSignal} signal */
export function showLog(page, log, signal) {
  const view = new LogView(log, signal);
  const link = element("a", { class: "button", href: sqlPage(`SELECT *\nFROM ${quoted(log)}\nLIMIT 100`), click: runNext }, "Query");
  page.append(element("div", { class: "bar" }, element("h1", {}, log), link, countByMenu(view)), ...view.elements);
  view.go();
  // If the request fails, the user can still choose the kind of search.
  hasWordIndex(log, signal).then((hasIndex) => hasIndex && !view.search && !view.words.checked && view.words.click(), () => undefined);
  poll(1000, signal, () => view.appendNewRecords());
}

class LogView {
  /** @type {Partition[]} */
  partitions = [];
  /** @type {OffsetRange[]} The offsets that are shown while browsing. */
  ranges = [];
  /** @type {Search | null} */
  search = null;
  /** @type {AbortController | null} Cancels the action in progress. */
  action = null;

  choice = element("select", { "aria-label": "Partition", hidden: true, change: () => (this.search ? this.startSearch() : this.go()) });
  from = element("input", { placeholder: "Offset or time, such as 1h ago", "aria-label": "Start at an offset or a time" });
  text = element("input", {
    type: "search", placeholder: PLACEHOLDERS.literal, "aria-label": "Search text", "data-key": "/", maxlength: SEARCH_LENGTH_MAX,
    input: () => this.search && !this.text.value && this.go(),
  });
  words = element("input", { type: "checkbox", change: () => this.changeSearchKind() });
  follow = element("input", { type: "checkbox", change: () => this.follow.checked && this.search && this.go() });
  older = element("button", { click: () => this.turn(-1) }, "Older");
  newer = element("button", { click: () => this.turn(1) }, "Newer");
  cancel = element("button", { hidden: true, click: () => this.action?.abort() }, "Cancel");
  status = element("span", { class: "quiet", role: "status" });
  problem = element("section");
  detail = element("aside", { class: "detail", "aria-label": "Record" });
  partitionTable = element("div");

  /** @param {string} log @param {AbortSignal} signal */
  constructor(log, signal) {
    this.log = log;
    this.signal = signal;
    const cell = (/** @type {string | null} */ text, /** @type {number} */ lead) => excerpt(text ?? "", this.search, lead);
    /** @type {import("./grid.js").Column<LogRecord>[]} */
    const columns = [
      { name: "Partition", width: 8, isNumber: true, cell: (record) => record.partition },
      { name: "Offset", width: 11, isNumber: true, cell: (record) => record.offset },
      { name: "Time (UTC)", width: 24, cell: (record) => record.time.replace("T", " ").replace("Z", "").slice(0, 23) },
      { name: "Key", width: 12, cell: (record) => cell(record.key, 4) },
      { name: "Value", cell: (record) => cell(record.value, 10) },
    ];
    // A narrow screen shows the other columns only in the details of the selected record.
    const visible = matchMedia("(max-width: 800px)").matches ? [columns[1], columns[4]] : columns;
    this.grid = new Grid(`Records of ${log}`, visible, { select: (record) => showRecord(this.detail, record) });
    /** @param {HTMLElement} input @param {string} label @param {() => void} submit */
    const form = (input, label, submit) =>
      element("form", { submit: (/** @type {Event} */ event) => { event.preventDefault(); submit(); } }, input, element("button", {}, label));
    this.elements = [
      element("div", { class: "bar" }, this.choice, form(this.text, "Search", () => this.startSearch()),
        element("label", { title: "Search the values for whole words, which an index makes fast" }, this.words, "Words"), form(this.from, "Go", () => this.go()),
        element("div", { class: "bar" }, this.older, this.newer, element("label", {}, this.follow, "Follow"))),
      element("div", { class: "bar status" }, this.status, this.cancel),
      this.problem,
      element("div", { class: "split" }, this.grid.element, this.detail),
      element("details", {}, element("summary", {}, "Partitions"), this.partitionTable),
    ];
  }

  /** Cancels the previous action, so that its late result cannot replace a newer one. @param {(signal: AbortSignal) => Promise<void>} action */
  async run(action) {
    this.action?.abort();
    const current = (this.action = new AbortController());
    const signal = AbortSignal.any([this.signal, current.signal]);
    this.problem.replaceChildren();
    await action(signal).catch((error) => signal.aborted || this.problem.replaceChildren(errorBox(error)));
    if (this.action !== current) return;
    this.action = null;
    this.drawControls();
  }

  /** Enables the buttons that apply, and reports the progress of a search. */
  drawControls() {
    const { search, action, grid } = this;
    const atEnd = (/** @type {(range: OffsetRange, partition: Partition) => boolean} */ test) =>
      this.ranges.every((range) => test(range, this.partitions[range.partition]));
    this.cancel.hidden = !search || !action;
    this.older.disabled = search ? size(search.remaining) === 0 : atEnd(({ start }, { low }) => start <= low);
    this.newer.disabled = search?.pages.length === 1;
    if (!search) return;
    const matches = `${count(grid.rows.length)} ${grid.rows.length === 1 ? "match" : "matches"}`;
    const scope = this.choice.value === "all" ? "" : ` of partition ${this.choice.value}`;
    const progress = `${count(search.total - size(search.remaining))} of ${count(search.total)} records${scope}`;
    this.status.textContent = `${search.pages.length > 1 ? `Page ${search.pages.length}: ` : ""}${matches}. ${action ? "Searching:" : "Searched"} ${progress}.`;
  }

  /** Fetches the current offsets, and returns the selected partitions. @param {AbortSignal} signal @param {string} [time] */
  async refresh(signal, time) {
    const parameters = time ? `?${new URLSearchParams({ time })}` : "";
    this.partitions = (await get(`/logs/${encodeURIComponent(this.log)}${parameters}`, { signal })).partitions;
    const { choice, partitions } = this;
    if (choice.options.length === 0) {
      if (partitions.length <= MERGED_MAX) choice.append(element("option", { value: "all" }, "All partitions"));
      choice.append(...partitions.map(({ partition }) => element("option", { value: partition }, `Partition ${partition}`)));
      choice.hidden = partitions.length === 1;
    }
    update(this.partitionTable, describePartitions(partitions));
    return partitions.filter(({ partition }) => choice.value === "all" || String(partition) === choice.value);
  }

  /** @param {LogRecord[]} records */
  showRecords(records) {
    this.grid.selected = -1;
    this.detail.replaceChildren();
    this.grid.show(records);
  }

  /** @param {OffsetRange[]} ranges @param {AbortSignal} signal */
  async browse(ranges, signal) {
    const { records, isTruncated } = await read(this.log, ranges, signal);
    this.ranges = ranges;
    this.showRecords(records);
    this.status.textContent = isTruncated ? "The records are too large to show them all. Go to an offset to see the others."
      : records.length === 0 ? "No records in this range." : "";
  }

  /** Ends a search, and shows the records at the entered offset or time, or else the newest records. */
  go() {
    const wanted = this.from.value.trim();
    const isOffset = /^\d{1,15}$/.test(wanted);
    this.search = null;
    this.text.value = this.status.textContent = "";
    this.run(async (signal) => {
      const partitions = await this.refresh(signal, isOffset ? undefined : wanted);
      const share = Math.ceil(PAGE / partitions.length);
      await this.browse(partitions.map(({ partition, low, high, offset }) => {
        const target = isOffset ? Number(wanted) : wanted ? offset ?? high : high - share;
        const start = Math.min(Math.max(target, low), high);
        return { partition, start, end: Math.min(start + share, high) };
      }), signal);
      this.grid.element.scrollTop = wanted ? 0 : this.grid.element.scrollHeight;
    });
  }

  /** Shows the older (-1) or newer (1) page of records or matches. @param {-1 | 1} direction */
  turn(direction) {
    this.follow.checked = false;
    const { search } = this;
    if (search) search.pages = direction < 0 ? [...search.pages, search.remaining] : search.pages.slice(0, -1);
    this.run(async (signal) => {
      if (search) return this.searchPage(search, signal);
      await this.refresh(signal);
      const share = Math.ceil(PAGE / Math.max(1, this.ranges.length));
      await this.browse(this.ranges.map(({ partition, start, end }) => {
        const { low, high } = this.partitions[partition];
        return direction < 0
          ? { partition, start: Math.max(low, start - share), end: Math.max(low, start) }
          : { partition, start: Math.min(end, high), end: Math.min(end + share, high) };
      }), signal);
    });
  }

  changeSearchKind() {
    this.text.placeholder = this.words.checked ? PLACEHOLDERS.words : PLACEHOLDERS.literal;
    if (this.search) this.startSearch();
  }

  startSearch() {
    const text = this.text.value;
    if (!text) return this.go();
    this.follow.checked = false;
    this.from.value = "";
    this.run(async (signal) => {
      const ranges = (await this.refresh(signal)).map(({ partition, low, high }) => ({ partition, start: low, end: high }));
      this.search = { text, isWords: this.words.checked, total: size(ranges), pages: [ranges], remaining: ranges };
      await this.searchPage(this.search, signal);
    });
  }

  /** Searches for the current page of matches, and shows them as they arrive. @param {Search} state @param {AbortSignal} signal */
  async searchPage(state, signal) {
    state.remaining = state.pages[state.pages.length - 1];
    this.showRecords([]);
    this.drawControls();
    for await (const { records, remaining } of search(this.log, state, state.remaining, PAGE, signal)) {
      state.remaining = remaining;
      if (records.length > 0) {
        this.grid.show(inTimeOrder([...this.grid.rows, ...records]));
        this.grid.element.scrollTop = this.grid.element.scrollHeight;
      }
      this.drawControls();
    }
  }

  async appendNewRecords() {
    if (!this.follow.checked || this.action) return;
    const shown = this.ranges;
    const partitions = await this.refresh(this.signal);
    const ranges = partitions.map(({ partition, low, high }) => {
      const end = shown.find((range) => range.partition === partition)?.end ?? high;
      return { partition, start: Math.max(end, low, high - Math.ceil(FOLLOWED_MAX / partitions.length)), end: high };
    });
    const { records } = await read(this.log, ranges, this.signal);
    if (!this.follow.checked || this.ranges !== shown || records.length === 0) return;
    this.ranges = ranges;
    this.status.textContent = "";
    this.grid.show([...this.grid.rows, ...records].slice(-FOLLOWED_MAX));
    this.grid.element.scrollTop = this.grid.element.scrollHeight;
    this.drawControls();
  }
}

/** Returns a menu that opens a chart of the record count by time or by a field. @param {LogView} view */
function countByMenu(view) {
  const { log, signal } = view;
  const menu = element("select", { "aria-label": "Count records by", focus: listFields, change: () => openChart(menu.value) },
    element("option", { value: "" }, "Count by…"), element("option", { value: "_time" }, "time"));

  async function listFields() {
    const columns = menu.length > 2 ? [] : await describeTable(log, signal).catch(() => []);
    const scalars = columns.filter(({ name, type }) => !name.startsWith("_") && !/^(Struct|List)/.test(type));
    if (menu.length === 2) menu.append(...scalars.map(({ name }) => element("option", { value: name }, name)));
  }

  /** @param {string} column */
  async function openChart(column) {
    let sql = `SELECT ${quoted(column)}, count(*) AS records\nFROM ${quoted(log)}\nGROUP BY 1\nORDER BY 2 DESC\nLIMIT 30`;
    if (column === "_time") {
      const ends = view.partitions.filter(({ low, high }) => low < high).flatMap(({ partition, low, high }) =>
        [{ partition, start: low, end: low + 1 }, { partition, start: high - 1, end: high }]);
      const { records } = await read(log, ends.slice(0, 2 * MERGED_MAX), signal).catch(() => ({ records: [] }));
      const times = records.map((record) => Date.parse(record.time));
      const [, interval] = BUCKETS.find(([ms]) => (Math.max(...times) - Math.min(...times)) / ms < 100) ?? BUCKETS[BUCKETS.length - 1];
      sql = `SELECT date_bin(INTERVAL '${interval}', _time) AS time, count(*) AS records\nFROM ${quoted(log)}\nGROUP BY 1\nORDER BY 1`;
    }
    if (signal.aborted) return;
    runNext();
    location.hash = sqlPage(sql);
  }
  return menu;
}

/** Returns the start of `text`, or the first match preceded by about `lead` characters. @param {string} text @param {Search | null} wanted @param {number} lead */
function excerpt(text, wanted, lead) {
  const match = wanted && highlight(wanted).exec(text);
  if (!match) return text.slice(0, 300);
  const [start, end] = [match.index > 2 * lead ? match.index - lead : 0, match.index + match[0].length];
  return element("span", {}, start > 0 && "…", text.slice(start, match.index), element("mark", {}, match[0]), text.slice(end, end + 300));
}

/** @param {HTMLElement} detail @param {LogRecord} record */
function showRecord(detail, record) {
  const list = (/** @type {[string, string | number | null][]} */ pairs) => element("dl", {}, ...pairs.flatMap(([name, value]) =>
    [element("dt", {}, name), element("dd", { class: value === null && "quiet" }, value ?? "null")]));
  detail.replaceChildren(
    list([["Partition", record.partition], ["Offset", record.offset], ["Time", record.time], ["Key", record.key]]),
    ...(record.headers.length > 0 ? [element("h3", {}, "Headers"), list(record.headers)] : []),
    element("h3", {}, "Value"),
    record.value === null ? element("p", { class: "quiet" }, "null (tombstone)") : pretty(record.value));
}

/** @param {Partition[]} partitions */
function describePartitions(partitions) {
  return table(["Partition", "First offset", "Next offset", "Size", "Core", "State"], partitions.slice(0, 1000).map((partition) => {
    const state = partition.failed ? "failed: read-only" : partition.damaged_ranges ? `${partition.damaged_ranges} corrupt ranges` : "ok";
    return [partition.partition, count(partition.low), count(partition.high), bytes(partition.bytes), partition.core, state];
  }));
}
