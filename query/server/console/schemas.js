// The Schemas page: the subjects of the schema registry, their versions, and the text of each version.
//
// The page replays the internal log `_schemas` with the user's permissions. `shard/schemas/src/state.rs` defines the records.

import { get, isDenied, query } from "./api.js";
import { count, element } from "./dom.js";
import { Grid } from "./grid.js";
import { pretty } from "./json.js";
import { emptyState, errorBox, facts } from "./page.js";
import { decoder } from "./records.js";

/**
 * @typedef {{ version: number, id: number, schema: string, schemaType?: string, deleted?: boolean,
 *   references?: { name: string, subject: string, version: number }[] }} Version
 * @typedef {{ name: string, versions: Version[], compatibility: string }} Subject The versions are sorted newest first.
 */

/** @param {HTMLElement} page @param {AbortSignal} signal */
export async function showSchemas(page, signal) {
  const bar = element("div", { class: "bar" }, element("h1", {}, "Schemas"));
  page.append(bar);
  const subjects = await readRegistry(signal).then(replay, (error) => {
    if (!signal.aborted) page.append(errorBox(error));
  });
  if (!subjects || signal.aborted) return;
  if (subjects.length === 0) {
    page.append(emptyState("The registry has no schemas", "Kafka serializers register schemas when they use the log server's HTTP address as their registry:",
      "schema.registry.url=http://127.0.0.1:7480"));
    return;
  }
  const detail = element("aside", { class: "detail wide", "aria-label": "Schema" });
  /** @type {Grid<Subject>} */
  const grid = new Grid("Subjects", [
    { name: "Subject", cell: (subject) => subject.name, order: (subject) => subject.name },
    { name: "Format", width: 9, cell: (subject) => subject.versions[0].schemaType ?? "AVRO" },
    { name: "Versions", width: 9, isNumber: true, cell: (subject) => subject.versions.length, order: (subject) => subject.versions.length },
  ], { select: (subject) => showSubject(detail, subject) });
  const summary = element("span", { class: "quiet" });
  const draw = () => {
    grid.show(subjects.filter(({ name }) => name.toLowerCase().includes(filter.value.toLowerCase())));
    summary.textContent = `${count(grid.rows.length)} ${grid.rows.length === 1 ? "subject" : "subjects"}`;
    detail.replaceChildren();
    grid.select(0);
  };
  const filter = element("input", { type: "search", placeholder: "Filter  /", "aria-label": "Filter subjects by name", "data-key": "/", input: draw });
  bar.append(filter, summary);
  page.append(element("div", { class: "split" }, grid.element, detail));
  draw();
}

/** @param {HTMLElement} detail @param {Subject} subject */
function showSubject(detail, { name, versions, compatibility }) {
  const content = element("section");
  const draw = () => {
    const { id, schema, schemaType = "AVRO", references = [] } = versions[choice.selectedIndex];
    const imports = references.map((it) => element("p", { class: "quiet" }, `References ${it.name}: ${it.subject}, version ${it.version}`));
    content.replaceChildren(facts([["Id", id], ["Format", schemaType], ["Compatibility", compatibility]]), ...imports, pretty(schema));
  };
  const choice = element("select", { "aria-label": "Version", change: draw }, ...versions.map(({ version }) => element("option", {}, `Version ${version}`)));
  detail.replaceChildren(element("div", { class: "bar" }, element("h2", {}, name), choice), content);
  draw();
}

/** Returns the keys and values of the registry's log, oldest first. @param {AbortSignal} signal */
async function readRegistry(signal) {
  /** @type {(string | null)[][]} */
  const records = [];
  try {
    for (let after = -1; ;) {
      const { columns, rows, isTruncated } = await query("SELECT _offset, _key, value FROM _schemas WHERE _offset > $1 ORDER BY _offset", signal, [after]);
      const [key, value] = [decoder(columns[1]), decoder(columns[2])];
      records.push(...rows.map((row) => [key(row[1]), value(row[2])]));
      if (!isTruncated) return records;
      after = rows[rows.length - 1][0];
    }
  } catch (error) {
    // The log does not exist until the first schema is registered.
    if (isDenied(error) || (await get("/logs", { signal })).logs.some((/** @type {{ name: string }} */ log) => log.name === "_schemas")) throw error;
    return [];
  }
}

/** Returns the subjects that have undeleted versions, sorted by name. @param {(string | null)[][]} records @returns {Subject[]} */
function replay(records) {
  /** @type {Map<string, Map<number, Version>>} */
  const subjects = new Map();
  /** @type {Map<string | null, string | undefined>} The key null holds the global level. */
  const levels = new Map();
  for (const record of records) {
    const [key, value] = record.map(parseOrNull);
    const versions = subjects.get(key?.subject) ?? new Map();
    if (key?.keytype === "CONFIG") levels.set(key.subject ?? null, value?.compatibilityLevel);
    else if (key?.keytype === "DELETE_SUBJECT") versions.forEach((_, number) => number <= value?.version && versions.delete(number));
    else if (key?.keytype === "SCHEMA" && typeof key.subject === "string") {
      subjects.set(key.subject, versions);
      if (typeof value?.schema === "string" && !value.deleted) versions.set(key.version, value);
      else versions.delete(key.version);
    }
  }
  return [...subjects].filter(([, versions]) => versions.size > 0).sort(([a], [b]) => (a < b ? -1 : 1)).map(([name, versions]) => ({
    name,
    versions: [...versions.values()].sort((a, b) => b.version - a.version),
    compatibility: levels.get(name) ?? levels.get(null) ?? "BACKWARD",
  }));
}

/** Like the registry, the page ignores records that are not JSON. @param {string | null} text */
function parseOrNull(text) {
  try {
    return JSON.parse(text ?? "null");
  } catch {
    return null;
  }
}
