// Simple charts of an answer: lines over time and numbers, bars over everything else.

import { brief, element, picture } from "./dom.js";

/** Colours that the style sheet has for columns. */
const SERIES_MAX = 4;

/** Bars that can be told apart. */
const BARS_MAX = 60;

/** Points of a line; more of them are not seen. */
const POINTS_MAX = 5000;

const [HEIGHT, LEFT, RIGHT, TOP, BOTTOM] = [250, 56, 12, 12, 34];


/** A small curve without axes, or nothing if nothing happened. @param {number[]} values */
export function line(values) {
  const most = Math.max(...values, 0);
  if (most === 0) return null;
  const points = values.map((value, index) => `${index * 3},${(19 - (value / most) * 18).toFixed(1)}`);
  return picture("svg", { class: "spark", viewBox: "0 0 120 20", "aria-hidden": "true" }, picture("polyline", { points: points.join(" ") }));
}

/** @param {string} type */
export const isNumber = (type) => /^(U?Int|Float|Decimal)/.test(type);

/** @param {string} type */
const isTime = (type) => /^(Timestamp|Date)/.test(type);

/**
 * The chart that fits an answer: its first column against the numbers in the others. `null` if none does.
 *
 * @param {import("./api.js").Answer} answer
 * @param {number} width In pixels.
 * @returns {HTMLElement | null}
 */
export function chart({ columns, rows }, width) {
  const [first, ...others] = columns;
  const series = others.map((column, index) => ({ name: column.name, at: index + 1, type: column.type }))
    .filter(({ type }) => isNumber(type)).slice(0, SERIES_MAX);
  if (!first || series.length === 0 || rows.length < 2 || rows.length > POINTS_MAX) return null;
  const isLine = isTime(first.type) || (isNumber(first.type) && rows.length > BARS_MAX);
  if (!isLine && rows.length > BARS_MAX) return null;

  const values = rows.flatMap((row) => series.map(({ at }) => Number(row[at] ?? 0)));
  const steps = ticks(Math.min(0, ...values), Math.max(0, ...values));
  const [low, high] = [steps[0], steps[steps.length - 1]];
  const y = (/** @type {number} */ value) => TOP + (HEIGHT - TOP - BOTTOM) * (1 - (value - low) / (high - low));
  const lines = steps.map((step) => picture("g", {},
    picture("line", { class: "rule", x1: LEFT, x2: width - RIGHT, y1: y(step), y2: y(step) }),
    picture("text", { x: LEFT - 8, y: y(step) + 4, "text-anchor": "end" }, brief(step))));
  const marks = isLine ? curves(rows, series, isTime(first.type), { width, y }) : bars(rows, series, { width, y });
  const legend = series.map(({ name }, index) => element("li", { class: `series${index}` }, name));
  const label = `${series.map(({ name }) => name).join(", ")} by ${first.name}`;
  return element("figure", { class: "chart" },
    element("figcaption", {}, element("ul", {}, ...legend), `by ${first.name}`),
    picture("svg", { viewBox: `0 0 ${width} ${HEIGHT}`, role: "img", "aria-label": label }, ...lines, ...marks));
}

/** Round numbers from at most `low` to at least `high`. @param {number} low @param {number} high */
function ticks(low, high) {
  const raw = (high - low || 1) / 4;
  const power = 10 ** Math.floor(Math.log10(raw));
  const step = [1, 2, 2.5, 5, 10].map((factor) => factor * power).find((size) => size >= raw) ?? raw;
  const found = [Math.floor(low / step) * step];
  while (found[found.length - 1] < high || found.length < 2) found.push(found[found.length - 1] + step);
  return found;
}

/**
 * @typedef {{ name: string, at: number }[]} Series
 * @typedef {{ width: number, y: (value: number) => number }} Area
 */

/** @param {any[][]} rows @param {Series} series @param {Area} area */
function bars(rows, series, { width, y }) {
  const room = (width - LEFT - RIGHT) / rows.length;
  const thick = Math.min((room * 0.8) / series.length, 60);
  const letters = Math.max(2, Math.floor(room / 7));
  const step = Math.ceil(28 / room);
  return rows.flatMap((row, index) => {
    const [middle, name] = [LEFT + room * (index + 0.5), label(row[0])];
    const marks = series.map(({ name: column, at }, number) => {
      const value = Number(row[at] ?? 0);
      const x = middle + thick * (number - series.length / 2);
      const [top, bottom] = [Math.min(y(value), y(0)), Math.max(y(value), y(0))];
      return picture("rect", { class: `series${number}`, x: x + 0.5, y: top, width: Math.max(1, thick - 1), height: bottom - top },
        picture("title", {}, `${name}: ${row[at]} ${column}`));
    });
    const text = name.length > letters * step ? `${name.slice(0, letters * step - 1)}…` : name;
    return index % step === 0 ? [...marks, picture("text", { x: middle, y: HEIGHT - 12, "text-anchor": "middle" }, text)] : marks;
  });
}

/** @param {any[][]} rows @param {Series} series @param {boolean} isTime @param {Area} area */
function curves(rows, series, isTime, { width, y }) {
  const place = (/** @type {any} */ value) => (isTime ? Date.parse(value) : Number(value));
  const sorted = rows.filter((row) => row[0] !== null).toSorted((a, b) => place(a[0]) - place(b[0]));
  const [start, end] = [place(sorted[0]?.[0]), place(sorted[sorted.length - 1]?.[0])];
  const x = (/** @type {any} */ value) => LEFT + ((width - LEFT - RIGHT) * (place(value) - start)) / (end - start || 1);
  const marks = series.map(({ at }, number) => {
    const points = sorted.map((row) => `${x(row[0]).toFixed(1)},${y(Number(row[at] ?? 0)).toFixed(1)}`);
    return picture("polyline", { class: `series${number}`, points: points.join(" ") });
  });
  const count = Math.min(6, sorted.length);
  const named = Array.from({ length: count }, (_, index) => start + ((end - start) * index) / Math.max(1, count - 1));
  const texts = named.map((value, index) => picture("text", {
    x: LEFT + ((width - LEFT - RIGHT) * (value - start)) / (end - start || 1),
    y: HEIGHT - 12,
    "text-anchor": index === 0 ? "start" : index === count - 1 ? "end" : "middle",
  }, isTime ? moment(value, end - start) : brief(value)));
  return [...marks, ...texts];
}

/** @param {any} value */
const label = (value) => (value === null ? "null" : typeof value === "object" ? JSON.stringify(value) : String(value));

/** A time with as much of it as a span needs. @param {number} time @param {number} span */
function moment(time, span) {
  const text = new Date(time).toISOString().replace("T", " ");
  if (span > 3 * 86_400_000) return text.slice(0, 10);
  if (span > 86_400_000) return text.slice(5, 16);
  return text.slice(11, span > 600_000 ? 16 : span > 10_000 ? 19 : 23);
}
