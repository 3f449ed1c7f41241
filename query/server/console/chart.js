// Charts of query results: lines over times and numbers, and bars over other values.

import { brief, element, svg } from "./dom.js";

/** The number of series colours in the style sheet. */
const SERIES_MAX = 8;

/** The maximum number of distinct values for which a numeric column, such as an HTTP status, counts as a category. */
const CATEGORIES_MAX = 64;

/** The maximum number of bar groups. More would be too narrow to read. */
const BARS_MAX = 60;

/** The maximum number of points in a chart that each get a tooltip. */
const TOOLTIPS_MAX = 1000;

const [HEIGHT, LEFT, RIGHT, TOP, BOTTOM] = [250, 48, 12, 12, 34];

const DAY = 86_400_000;

/** The distances between the labels of a time axis, in milliseconds. */
const TIME_STEPS = [1, 10, 100, 500, 1e3, 5e3, 15e3, 6e4, 3e5, 9e5, 18e5, 36e5, 72e5, DAY / 8, DAY / 4, DAY / 2, DAY];

/**
 * @typedef {import("./api.js").Result} Result
 * @typedef {{ label: string, x: number, y: number }} Point `y` is NaN for a null value.
 * @typedef {{ name: string, points: Point[] }} Series
 * @typedef {{ width: number, isTime: boolean, y: (value: number) => number }} Area
 */

/** Returns a small line without axes, or null if all values are zero. @param {number[]} values */
export function sparkline(values) {
  const most = Math.max(...values, 0);
  if (most === 0) return null;
  const points = values.map((value, index) => `${index * 3},${(19 - (value / most) * 18).toFixed(1)}`);
  return svg("svg", { class: "spark", viewBox: "0 0 120 20", "aria-hidden": "true" }, svg("polyline", { points: points.join(" ") }));
}

/** @param {string} type */
export const isNumber = (type) => /^(U?Int\d|Float|Decimal)/.test(type);

/** Returns a chart of a result, or null if the result does not suit one. @param {Result} result @returns {HTMLElement | null} */
export function chart(result) {
  const { columns, rows } = result;
  const roles = rows.length > 1 && assignColumns(result);
  if (!roles) return null;
  const isTime = isTimeColumn(result, roles.x);
  const isCrowded = distinct(rows, [roles.x]) > BARS_MAX;
  if (isCrowded && !isTime && !isNumber(columns[roles.x].type)) return null;
  const all = toSeries(result, roles, isTime ? parseTime : isCrowded ? Number : () => 0);
  const total = (/** @type {Series} */ { points }) => points.reduce((sum, { y }) => sum + Math.abs(y || 0), 0);
  const largest = all.toSorted((a, b) => total(b) - total(a)).slice(0, SERIES_MAX);
  const series = all.filter((it) => largest.includes(it));
  const values = series.flatMap(({ points }) => points.map(({ y }) => y)).filter(Number.isFinite);
  if (values.length === 0) return null;

  const names = (/** @type {number[]} */ indexes) => indexes.map((index) => columns[index].name).join(", ");
  const title = `${names(roles.measures)} by ${names([roles.x, ...roles.categories])}`;
  const steps = ticks(values.reduce((a, b) => Math.min(a, b), 0), values.reduce((a, b) => Math.max(a, b), 0));
  const [low, high] = [steps[0], steps[steps.length - 1]];
  const y = (/** @type {number} */ value) => TOP + (HEIGHT - TOP - BOTTOM) * (1 - (value - low) / (high - low));
  const plot = svg("svg", { role: "img", "aria-label": title, height: HEIGHT });
  const frame = element("div", {}, plot);
  new ResizeObserver(([{ contentRect: { width } }]) => {
    if (width <= LEFT + RIGHT) return;
    const rules = steps.flatMap((step) => [svg("line", { class: "rule", x1: LEFT, x2: width - RIGHT, y1: y(step), y2: y(step) }),
      svg("text", { x: LEFT - 8, y: y(step) + 4, "text-anchor": "end" }, brief(step))]);
    const labels = [...new Set(rows.map((row) => label(row[roles.x])))];
    plot.replaceChildren(...rules, ...(isTime || isCrowded ? lines(series, { width, isTime, y }) : bars(series, labels, { width, isTime, y })));
  }).observe(frame);
  const legend = series.map(({ name }, index) => element("li", { class: `series${index}`, title: name }, name));
  const notes = [title, isTime && "UTC", all.length > series.length && `the ${series.length} largest of ${all.length} series`, result.isTruncated && "first rows only"];
  return element("figure", { class: "chart" },
    element("figcaption", {}, notes.filter(Boolean).join(" · "), element("ul", { "aria-label": "Legend" }, ...legend)), frame);
}

/**
 * Chooses the column of the x axis, the category columns that split the rows into series, and the numeric columns to plot.
 *
 * @param {Result} result
 * @returns {{ x: number, categories: number[], measures: number[] } | null}
 */
function assignColumns(result) {
  const { columns, rows } = result;
  if (columns.length < 2 || columns[1].name === "_offset") return null; // `SELECT *` returns records, not measurements.
  const isKey = (/** @type {number[]} */ indexes) => distinct(rows, indexes) === rows.length;
  const x = !isTimeColumn(result, 0) && isTimeColumn(result, 1) && !isKey([0]) ? 1 : 0;
  const others = columns.map((_, index) => index).filter((index) => index !== x);
  const numbers = others.filter((index) => isNumber(columns[index].type));
  if (numbers.length === 0) return null;
  const texts = others.filter((index) => !numbers.includes(index));
  const isFew = (/** @type {number[]} */ indexes, /** @type {number} */ most) => distinct(rows, indexes) <= most && !isKey(indexes);
  // A result does not mark its GROUP BY columns. They are the text columns, and as many leading numbers as make each row unique.
  if (!isKey([x])) {
    for (let used = 0; used < numbers.length && (used === 0 || isFew(numbers.slice(0, used), CATEGORIES_MAX)); used += 1) {
      const categories = [...texts, ...numbers.slice(0, used)];
      if (isKey([x, ...categories])) return { x, categories, measures: numbers.slice(used) };
    }
    if (!isTimeColumn(result, x)) return null;
  }
  return { x, categories: isTimeColumn(result, x) && isFew(texts, SERIES_MAX) ? texts : [], measures: numbers };
}

/** Counts the distinct combinations of values in some columns. @param {any[][]} rows @param {number[]} indexes */
const distinct = (rows, indexes) => new Set(rows.map((row) => JSON.stringify(indexes.map((index) => row[index])))).size;

/** Accepts timestamps, dates, and text columns that contain only such values. @param {Result} result @param {number} index */
const isTimeColumn = ({ rows }, index) => rows.some((row) => row[index] !== null) &&
  rows.every((row) => row[index] === null || (/^\d{4}-\d\d-\d\d/.test(row[index]) && !Number.isNaN(parseTime(row[index]))));

/** Reads a time without a zone as UTC. Date.parse would use the browser's zone. @param {any} value */
const parseTime = (value) => Date.parse(/:\d\d(\.\d+)?$/.test(value) && !/[+-]\d\d:\d\d$/.test(value) ? `${value}Z` : value);

/** @param {any} value */
const label = (value) => (typeof value === "string" ? value : JSON.stringify(value));

/** @param {Result} result @param {{ x: number, categories: number[], measures: number[] }} roles @param {(value: any) => number} position */
function toSeries({ columns, rows }, { x, categories, measures }, position) {
  /** @type {Map<string, Series>} */
  const series = new Map();
  for (const row of rows) {
    const point = { label: label(row[x]), x: position(row[x] ?? NaN) };
    if (Number.isNaN(point.x)) continue;
    const category = categories.map((index) => row[index]);
    for (const measure of measures) {
      const key = JSON.stringify([category, measure]);
      const name = [...category.map(label), ...(measures.length > 1 || category.length === 0 ? [columns[measure].name] : [])].join(" ");
      if (!series.has(key)) series.set(key, { name, points: [] });
      series.get(key)?.points.push({ ...point, y: Number(row[measure] ?? NaN) });
    }
  }
  const all = [...series.values()];
  return categories.length === 0 ? all : all.sort((a, b) => a.name.localeCompare(b.name, "en", { numeric: true }));
}

/** Returns round numbers from at most `low` to at least `high`. @param {number} low @param {number} high */
function ticks(low, high) {
  const step = roundUp(high / 4 - low / 4 || 0.25);
  const first = Math.floor(low / step);
  return Array.from({ length: Math.max(1, Math.ceil(high / step) - first) + 1 }, (_, index) => (first + index) * step);
}

/** @param {number} size */
const roundUp = (size) => [1, 2, 5, 10].map((factor) => factor * 10 ** Math.floor(Math.log10(size))).find((round) => round >= size) ?? size;

/** @param {Series[]} series @param {string[]} labels @param {Area} area */
function bars(series, labels, { width, y }) {
  const slot = (width - LEFT - RIGHT) / labels.length;
  const thickness = Math.min((slot * 0.8) / series.length, 60);
  const middle = (/** @type {string} */ text) => LEFT + slot * (labels.indexOf(text) + 0.5);
  const marks = series.flatMap(({ name, points }, index) => points.filter((point) => Number.isFinite(point.y)).map((point) => svg("rect", {
    class: `series${index}`, x: middle(point.label) + thickness * (index - series.length / 2) + 0.5, width: Math.max(1, thickness - 1),
    y: Math.min(y(point.y), y(0)), height: Math.abs(y(point.y) - y(0)),
  }, svg("title", {}, `${point.label}: ${point.y} ${name}`))));
  const every = Math.ceil(36 / slot);
  const letters = Math.floor((slot * every) / 7.5);
  return [...marks, ...labels.filter((_, index) => index % every === 0).map((text) =>
    svg("text", { x: middle(text), y: HEIGHT - 12, "text-anchor": "middle" }, text.length > letters ? `${text.slice(0, letters - 1)}…` : text))];
}

/** @param {Series[]} series @param {Area} area */
function lines(series, { width, isTime, y }) {
  const positions = series.flatMap(({ points }) => points.map((point) => point.x)).sort((a, b) => a - b);
  const [start, end] = [positions[0], positions[positions.length - 1]];
  const x = (/** @type {number} */ value) => LEFT + (width - LEFT - RIGHT) * (end > start ? (value - start) / (end - start) : 0.5);
  // Series that share their time buckets use one interval. A rare category alone would suggest a longer one.
  const sharedGap = new Set(positions).size < 0.9 * positions.length ? longestStep(positions) : undefined;
  const marks = series.map(({ name, points }, index) => {
    const sorted = points.toSorted((a, b) => a.x - b.x);
    const segments = split(sorted, isTime ? sharedGap ?? longestStep(sorted.map((point) => point.x)) : Infinity);
    return svg("g", { class: `series${index}` }, ...segments.flatMap((segment) => [
      ...(segment.length > 1 ? [svg("polyline", { points: segment.map((point) => `${x(point.x).toFixed(1)},${y(point.y).toFixed(1)}`).join(" ") })] : []),
      ...(segment.length === 1 || positions.length <= TOOLTIPS_MAX ? segment : []).map((point) =>
        svg("circle", { class: segment.length === 1 && "isolated", cx: x(point.x), cy: y(point.y), r: 2.5 }, svg("title", {}, `${point.label}: ${point.y} ${name}`))),
    ]));
  });
  const least = (end - start) / Math.max(2, width / 130) || 1;
  const step = isTime ? TIME_STEPS.find((it) => it >= least) ?? roundUp(least / DAY) * DAY : roundUp(least);
  const first = Math.ceil(start / step);
  const labels = Array.from({ length: Math.floor(end / step) - first + 1 }, (_, index) => (first + index) * step).map((value) =>
    svg("text", { x: x(value), y: HEIGHT - 12, "text-anchor": x(value) > width - 40 ? "end" : "middle" }, isTime ? timeLabel(value, step) : brief(value)));
  return [...marks, ...labels];
}

/**
 * Returns the longest distance between two points that is not a gap in the data.
 *
 * In evenly spaced data, one missing point is a gap. Random arrivals exceed ten times their median distance once in 1,024 times.
 *
 * @param {number[]} positions In ascending order.
 */
function longestStep(positions) {
  const steps = positions.slice(1).map((position, index) => position - positions[index]).filter((step) => step > 0).sort((a, b) => a - b);
  const median = steps[(steps.length - 1) >> 1] ?? Infinity;
  return median * (median <= 1.2 * steps[steps.length >> 4] ? 1.5 : 10);
}

/** Splits a line at null values, and where points are more than `gap` apart. @param {Point[]} points @param {number} gap */
function split(points, gap) {
  /** @type {Point[][]} */
  const segments = [];
  points.forEach((point, index) => {
    if (!Number.isFinite(point.y)) return;
    const previous = points[index - 1];
    if (Number.isFinite(previous?.y) && point.x - previous.x <= gap) segments[segments.length - 1].push(point);
    else segments.push([point]);
  });
  return segments;
}

/** Formats a time as precisely as the distance between labels requires. Midnight is shown as the date. @param {number} time @param {number} step */
function timeLabel(time, step) {
  const text = new Date(time).toISOString();
  return time % DAY === 0 ? text.slice(0, 10) : text.slice(11, step >= 6e4 ? 16 : step >= 1e3 ? 19 : 23);
}
