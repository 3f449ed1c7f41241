// The records of a log: from any offset or time, and as they come.

import { ask, get } from "./api.js";
import { bytes, count, element } from "./dom.js";
import { Grid } from "./grid.js";
import { pretty } from "./json.js";
import { complaint, quoted, repeat, sqlPage } from "./page.js";
import { runNext } from "./sql.js";

/** Records of a page, over all partitions. */
const PAGE = 200;

/** Records that are kept in sight while new ones come. */
const KEPT = 2000;

/** Partitions that are read together; of a log with more, one is chosen. */
const TOGETHER = 32;

/** Spans of time that records are counted in, in milliseconds and as SQL has them. @type {[number, string][]} */
const SPANS = [[1, "1 millisecond"], [10, "10 milliseconds"], [100, "100 milliseconds"], [1e3, "1 second"], [1e4, "10 seconds"],
  [6e4, "1 minute"], [6e5, "10 minutes"], [3.6e6, "1 hour"], [2.16e7, "6 hours"], [8.64e7, "1 day"], [6.048e8, "7 days"]];

/**
 * @typedef {{ partition: number, low: number, high: number, offset?: number, bytes: number, core: number,
 *   failed: boolean, damaged_ranges: number }} Partition
 * @typedef {{ partition: number, offset: number, time: string, key: string | null, headers: any, value: string | null }} Record
 * @typedef {{ partition: number, start: number, end: number }} Range
 */

/** @param {HTMLElement} page @param {string} log @param {AbortSignal} signal */
export function showLog(page, log, signal) {
  /** @type {Range[]} The offsets in sight. */
  let ranges = [];
  /** @type {Record[]} */
  let records = [];
  /** @type {Partition[]} */
  let partitions = [];

  const detail = element("aside", { class: "detail", "aria-label": "Record" });
  /** @type {Grid<Record>} */
  const grid = new Grid(`Records of ${log}`, [
    { name: "Partition", width: 8, isNumber: true, cell: (record) => record.partition },
    { name: "Offset", width: 11, isNumber: true, cell: (record) => record.offset },
    { name: "Time", width: 23, cell: (record) => time(record.time) },
    { name: "Key", width: 12, cell: (record) => record.key },
    { name: "Value", cell: (record) => record.value?.slice(0, 300) },
  ], { select: (record) => showRecord(detail, record) });

  const choice = element("select", { "aria-label": "Partition", change: () => go() });
  const from = element("input", {
    placeholder: "Offset or time, such as 1h ago", "aria-label": "Start at an offset or a time", "data-key": "/", size: 28,
  });
  const follow = element("input", { type: "checkbox" });
  const older = element("button", { type: "button", click: () => turn(-1) }, "Older");
  const newer = element("button", { type: "button", click: () => turn(1) }, "Newer");
  const note = element("div");
  const table = element("div");
  const name = quoted(log);
  const by = element("select", { "aria-label": "Count records by", focus: () => listFields(), change: () => countBy(by.value) },
    element("option", { value: "" }, "Count by…"), element("option", { value: "_time" }, "time"));

  page.append(
    element("div", { class: "bar" },
      element("h1", {}, log),
      element("a", { class: "button", href: sqlPage(`SELECT *\nFROM ${name}\nLIMIT 100`), click: () => runNext() }, "Query"),
      by),
    element("form", { class: "bar", submit: (/** @type {Event} */ event) => { event.preventDefault(); go(); } },
      choice, from, element("button", {}, "Go"), older, newer,
      element("label", {}, follow, "Follow")),
    note,
    element("div", { class: "split" }, grid.element, detail),
    element("details", {}, element("summary", {}, "Partitions"), table),
  );

  const chosen = () => partitions.filter((partition) => choice.value === "all" || String(partition.partition) === choice.value);

  /** Reads what is known of the partitions now. @param {string} [time] */
  async function look(time) {
    const parameters = time ? `?${new URLSearchParams({ time })}` : "";
    partitions = (await get(`/logs/${encodeURIComponent(log)}${parameters}`, { signal })).partitions;
    if (choice.options.length === 0) {
      const options = partitions.map(({ partition }) => element("option", { value: partition }, `Partition ${partition}`));
      if (partitions.length <= TOGETHER) options.unshift(element("option", { value: "all" }, "All partitions"));
      choice.append(...options);
      choice.hidden = partitions.length === 1;
    }
    table.replaceChildren(describe(partitions));
  }

  /** Reads the records of ranges. @param {Range[]} wanted @returns {Promise<Record[]>} */
  async function read(wanted) {
    const parts = wanted.filter(({ start, end }) => start < end).map(({ partition, start, end }) =>
      `SELECT _partition, _offset, _time, _key, _headers, value FROM ${name} ` +
      `WHERE _partition = ${partition} AND _offset >= ${start} AND _offset < ${end}`);
    if (parts.length === 0) return [];
    const answer = await ask(parts.join("\nUNION ALL\n"), signal);
    // By time, but those of a partition in its order: a record counts as no older than the one before it.
    /** @type {Map<number, string>} */
    const latest = new Map();
    const found = answer.rows.map(([partition, offset, time, key, headers, value]) => {
      const known = latest.get(partition) ?? "";
      latest.set(partition, time > known ? time : known);
      return { place: latest.get(partition) ?? "", record: { partition, offset, time, key, headers, value } };
    });
    found.sort((a, b) => (a.place < b.place ? -1 : a.place > b.place ? 1 : 0));
    return found.map(({ record }) => record);
  }

  /** Shows the records of ranges. @param {Range[]} wanted */
  async function show(wanted) {
    try {
      records = await read(wanted);
      ranges = wanted;
      note.replaceChildren(records.length === 0 ? element("p", { class: "quiet" }, "There are no records here.") : "");
      grid.selected = -1;
      detail.replaceChildren();
      grid.show(records);
    } catch (error) {
      if (!signal.aborted) note.replaceChildren(complaint(/** @type {Error} */ (error)));
    }
  }

  /** Goes to the place that is asked for: the newest records, an offset or a time. */
  async function go() {
    const wanted = from.value.trim();
    const isOffset = /^\d{1,15}$/.test(wanted);
    try {
      await look(wanted && !isOffset ? wanted : undefined);
    } catch (error) {
      if (!signal.aborted) note.replaceChildren(complaint(/** @type {Error} */ (error)));
      return;
    }
    const share = Math.ceil(PAGE / Math.max(1, chosen().length));
    await show(chosen().map(({ partition, low, high, offset }) => {
      const place = isOffset ? Number(wanted) : wanted ? offset ?? high : high - share;
      const start = Math.min(Math.max(place, low), high);
      return { partition, start, end: Math.min(start + share, high) };
    }));
    if (!wanted) grid.element.scrollTop = grid.element.scrollHeight;
  }

  /** Goes to the records before or behind those in sight. @param {-1 | 1} direction */
  async function turn(direction) {
    follow.checked = false;
    await look().catch(() => undefined);
    const share = Math.ceil(PAGE / Math.max(1, ranges.length));
    await show(ranges.map(({ partition, start, end }) => {
      const { low = 0, high = 0 } = partitions.find((known) => known.partition === partition) ?? {};
      return direction < 0
        ? { partition, start: Math.max(low, start - share), end: Math.max(low, start) }
        : { partition, start: Math.min(end, high), end: Math.min(end + share, high) };
    }));
  }

  /** Offers the fields of the records to count by, once. */
  async function listFields() {
    if (by.options.length > 2) return;
    const { columns } = await ask(`SELECT * FROM ${name} LIMIT 0`, signal).catch(() => ({ columns: [] }));
    const simple = columns.filter(({ name, type }) => !name.startsWith("_") && !/^(Struct|List)/.test(type));
    by.append(...simple.map(({ name }) => element("option", { value: name }, name)));
  }

  /** Leads to the chart of how many records there are of each value, or in each span of time. @param {string} column */
  async function countBy(column) {
    let sql = `SELECT ${quoted(column)}, count(*) AS records\nFROM ${name}\nGROUP BY 1\nORDER BY 2 DESC\nLIMIT 30`;
    if (column === "_time") {
      const ends = partitions.filter(({ low, high }) => low < high).flatMap(({ partition, low, high }) =>
        [{ partition, start: low, end: low + 1 }, { partition, start: high - 1, end: high }]);
      const times = (await read(ends.slice(0, 2 * TOGETHER)).catch(() => [])).map((record) => Date.parse(record.time));
      const span = Math.max(...times) - Math.min(...times);
      const [, unit] = SPANS.find(([ms]) => span / ms < 100) ?? SPANS[SPANS.length - 1];
      sql = `SELECT date_bin(INTERVAL '${unit}', _time) AS time, count(*) AS records\nFROM ${name}\nGROUP BY 1\nORDER BY 1`;
    }
    runNext();
    location.hash = sqlPage(sql);
  }

  go();
  repeat(1000, signal, async () => {
    if (!follow.checked) return;
    await look();
    const fresh = chosen().map(({ partition, low, high }) => {
      const end = ranges.find((range) => range.partition === partition)?.end ?? high;
      return { partition, start: Math.max(end, low, high - KEPT), end: high };
    });
    const found = await read(fresh);
    if (!follow.checked || found.length === 0) return;
    ranges = fresh;
    records = [...records, ...found].slice(-KEPT);
    grid.show(records);
    grid.element.scrollTop = grid.element.scrollHeight;
  });
}

/** A time without what it says on every line. @param {string} time */
const time = (time) => time.replace("T", " ").replace("Z", "").slice(0, 23);

/** @param {HTMLElement} place @param {Record} record */
function showRecord(place, record) {
  const facts = [["Partition", record.partition], ["Offset", record.offset], ["Time", record.time], ["Key", record.key]];
  const headers = (record.headers ?? []).map((/** @type {{ key: string, value: string }} */ header) => [header.key, header.value]);
  const list = [...facts, ...headers].filter(([, value]) => value !== null).flatMap(([name, value]) =>
    [element("dt", {}, name), element("dd", {}, value)]);
  const value = record.value === null ? element("p", { class: "quiet" }, "no value") : pretty(record.value);
  place.replaceChildren(element("dl", {}, ...list), value);
}

/** @param {Partition[]} partitions */
function describe(partitions) {
  const head = ["Partition", "First offset", "Next offset", "Size", "Core", "State"];
  const rows = partitions.slice(0, 1000).map((partition) => {
    const state = partition.failed ? "failed: only reads" : partition.damaged_ranges ? `${partition.damaged_ranges} damaged ranges` : "good";
    const cells = [partition.partition, count(partition.low), count(partition.high), bytes(partition.bytes), partition.core, state];
    return element("tr", {}, ...cells.map((cell) => element("td", {}, cell)));
  });
  return element("table", { class: "plain" },
    element("thead", {}, element("tr", {}, ...head.map((name) => element("th", { scope: "col" }, name)))),
    element("tbody", {}, ...rows));
}
