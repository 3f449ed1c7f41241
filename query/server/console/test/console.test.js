// Uses the console in Chromium, against real log servers and query servers.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { after, afterEach, before, test } from "node:test";
import { assertNoPageErrors, directory, openPage, pyralog, startLogServer, startQueryServer, stopAll } from "./harness.js";

const MARKUP = "<img src=x onerror=document.title=1><script>document.title=2</script>";

/** @type {import("playwright-core").Page} */
let page;
let [server, url, registry] = ["", "", ""];

/** @param {...string} args */
const run = (...args) => pyralog([...args, "--server", server]);

/** Appends one record for each line. @param {string} log @param {string[] | Buffer} lines @param {...string} args */
const produce = (log, lines, ...args) => pyralog(["produce", log, "--server", server, ...args], Array.isArray(lines) ? `${lines.join("\n")}\n` : lines);

/** Loads a page afresh. @param {string} path */
async function open(path) {
  await page.goto("about:blank");
  await page.goto(`${url}#/${path}`);
}

const editor = () => page.getByLabel("Query", { exact: true });

/** @param {string} sql */
async function runQuery(sql) {
  await open("sql");
  await editor().fill(sql);
  await editor().press("Control+Enter");
}

/** Searches the open log, and returns the final status. @param {string} text */
async function search(text) {
  await page.getByLabel("Search text").fill("");
  await page.getByText(/Searched/).waitFor({ state: "hidden" });
  await page.getByLabel("Search text").fill(text);
  await page.keyboard.press("Enter");
  return page.getByText(/Searched/).textContent();
}

/** Returns the number of points in each segment of each line. */
async function segments() {
  await page.locator(".chart g").first().waitFor({ state: "attached" });
  return page.locator(".chart g").evaluateAll((lines) => lines.map((line) =>
    [...line.querySelectorAll("polyline, .isolated")].map((segment) => segment.points?.length ?? 1)));
}

async function assertNoMarkup() {
  assert.equal(await page.locator("main img, main script").count(), 0);
  assert.match(await page.title(), /Pyralog$/);
}

before(async () => {
  server = (await startLogServer("--memory-only", "--http", "127.0.0.1:0", "--ready-file", `${directory}/ready`)).address;
  url = await startQueryServer(server);
  registry = `http://${JSON.parse(readFileSync(`${directory}/ready`, "utf8")).http}`;
  run("log", "create", "access", "--partitions", "2");
  produce("access", Array.from({ length: 300 }, (_, n) => JSON.stringify({ n, status: n % 3 ? 200 : 404, client: { country: "DE", "user id": n } })));
  page = await openPage({ timezoneId: "Asia/Tokyo" });
});
afterEach(assertNoPageErrors);
after(stopAll);

test("a field of a log can be charted without typing a query", async () => {
  await open("");
  await page.getByRole("link", { name: "access" }).click();
  const by = page.getByLabel("Count records by");
  await by.focus();
  await by.locator("option", { hasText: "status" }).waitFor({ state: "attached" });
  await by.selectOption("status");
  await page.getByRole("img", { name: "records by status" }).locator("rect").first().waitFor();
  assert.deepEqual(await page.locator("rect title").allTextContents(), ["200: 200 records", "404: 100 records"]);
});

test("user data stays text, and large integers keep their digits", async () => {
  const value = `{"id":9007199254740993,"name":"${MARKUP}","${MARKUP}":1}`;
  run("log", "create", "markup");
  produce("markup", [value]);
  await open("logs/markup");
  assert.equal(await search("<img src"), "1 match. Searched 1 of 1 records.");
  await page.getByRole("cell", { name: "<img src=x" }).click();
  assert.equal((await page.locator(".detail pre").textContent()).replace(/\s+(?=["}])/g, "").replaceAll(": ", ":"), value);
  await assertNoMarkup();
  await runQuery(`SELECT name, id, "${MARKUP}" FROM markup, generate_series(1, 2)`);
  await page.getByRole("cell", { name: "9007199254740993" }).first().waitFor();
  await page.locator("summary", { hasText: "markup" }).click();
  await page.getByLabel("Tables", { exact: true }).getByRole("button", { name: MARKUP }).waitFor();
  await assertNoMarkup();
  await runQuery(`SELECT * FROM (VALUES ('a', '${MARKUP}', 1), ('a', 'b', 2))`);
  await page.getByLabel("Legend").getByText(MARKUP).waitFor();
  await assertNoMarkup();
});

test("a record shows all its headers, including duplicates and nulls", async () => {
  run("log", "create", "headers", "--partitions", "1");
  produce("headers", ["user-7|hello"], "--key-separator", "|", "-H", "trace=abc", "-H", `trace=${MARKUP}`, "-H", "flag");
  await open("logs/headers");
  await page.getByRole("cell", { name: "user-7" }).click();
  assert.deepEqual(await page.locator(".detail dl").last().locator("dt, dd").allTextContents(), ["trace", "abc", "trace", MARKUP, "flag", "null"]);
  await assertNoMarkup();
});

test("search matches keys, values and headers literally, in text and binary logs", async () => {
  run("log", "create", "mixed", "--partitions", "1");
  produce("mixed", ["Order-7|plain", "k|it's 100% a_b (c.*) d\\e", "k|MÜLLER", 'k|{"name":"M\\u00fcller"}', "k|6", "k|cd"], "--key-separator", "|");
  produce("mixed", ["x"], "-H", "tenant=acme", "-H", "tenant=zeta");
  const expected = { "order-7": 1, "'s 100%": 1, _: 1, "(c.*)": 1, "\\": 2, müller: 2, TENANT: 1, zeta: 1, "acme, zeta": 0, 6: 1 };
  for (const isBinary of [false, true]) {
    if (isBinary) produce("mixed", Buffer.from("\xff\xfdraw|\xfe\x03\x61payload\n", "latin1"), "--key-separator", "|", "--encoding", "none");
    await open("logs/mixed");
    await page.getByRole("cell", { name: "MÜLLER" }).waitFor();
    for (const [text, matches] of Object.entries({ ...expected, PAYLOAD: Number(isBinary), raw: Number(isBinary) })) {
      assert.equal(parseInt(await search(text)), matches, `${text}, binary: ${isBinary}`);
    }
  }
});

test("search pages contain every match once, and a search can be cancelled", async () => {
  run("log", "create", "many", "--partitions", "2");
  produce("many", Array.from({ length: 700 }, (_, n) => (n % 2 ? "hay" : "needle")), "-p", "0");
  produce("many", Array(30).fill("needle"), "-p", "1");
  await open("logs/many");
  assert.equal(await search("needle"), "200 matches. Searched 370 of 730 records.");
  await page.getByRole("button", { name: "Older" }).click();
  await page.getByText("Page 2: 180 matches. Searched 730 of 730 records.").waitFor();
  assert.ok(await page.getByRole("button", { name: "Older" }).isDisabled());

  await page.route("**/sql", () => undefined, { times: 1 }); // The next query never gets a response.
  const sent = page.waitForRequest("**/sql");
  await page.getByRole("button", { name: "Newer" }).click();
  await sent;
  await Promise.all([page.waitForEvent("requestfailed"), page.getByRole("button", { name: "Cancel" }).click()]);
  await page.getByText("0 matches. Searched 0 of 730 records.").waitFor();
  await page.getByRole("button", { name: "Older" }).click();
  await page.getByText("200 matches. Searched 370 of 730 records.").waitFor();
});

test("search finds matches on both sides of the boundary between two queries", async () => {
  run("log", "create", "long", "--partitions", "1");
  const offsets = [0, 9, 10, 200_009];
  produce("long", Array.from({ length: 200_010 }, (_, n) => (offsets.includes(n) ? "needle" : "x")));
  await open("logs/long");
  assert.equal(await search("needle"), "4 matches. Searched 200,010 of 200,010 records.");
  assert.deepEqual(await page.locator(".grid td:nth-child(2)").allTextContents(), offsets.map(String));
});

test("a search for words works without an index, and is the default with one", async () => {
  const { address } = await startLogServer("--data-dir", `${directory}/words`, "--http", "off");
  pyralog(["log", "create", "words", "--partitions", "1", "--server", address]);
  pyralog(["produce", "words", "--server", address], "disk full\ndiskette\nDisk is not full\nit's full\n");
  await page.goto(`${await startQueryServer(address)}#/logs/words`);
  assert.equal(parseInt(await search("disk")), 3);
  await page.getByLabel("Words", { exact: true }).check();
  assert.equal(parseInt(await search("disk")), 2);
  pyralog(["sql", "CREATE INDEX ON words USING inverted (value)", "--server", address]);
  await page.reload();
  await page.getByPlaceholder("prefix*").waitFor();
  assert.equal(await search('full -"is not"'), "2 matches. Searched 4 of 4 records.");
  assert.deepEqual(await page.locator(".grid mark").allTextContents(), ["full", "full"]);
});

test("a line has gaps at an outage and at null values", async () => {
  await runQuery("SELECT to_timestamp(value * 3600) AS hour, nullif(value, 20) AS n FROM generate_series(0, 21) WHERE value NOT BETWEEN 8 AND 11");
  assert.deepEqual(await segments(), [[8, 8, 1]]);
  assert.equal(await page.locator(".chart text", { hasText: "1970-01-01" }).count(), 1);
  await runQuery("SELECT to_timestamp(value * value % 7 + value * 5) AS irregular, value FROM generate_series(0, 29)");
  assert.deepEqual(await segments(), [[30]]);
});

test("a time series has one line for each category", async () => {
  const rows = "FROM generate_series(0, 9) t, (VALUES (500), (200), (404)) s(status) WHERE value <> 4";
  for (const columns of ["to_timestamp(value * 60) AS minute, status", "CAST(status AS VARCHAR) AS status, to_timestamp(value * 60) AS minute"]) {
    await runQuery(`SELECT ${columns}, value + status AS n ${rows}`);
    assert.deepEqual(await segments(), [[4, 5], [4, 5], [4, 5]]);
    assert.deepEqual(await page.getByLabel("Legend").locator("li").allTextContents(), ["200", "404", "500"]);
    await page.getByRole("img", { name: "n by minute, status" }).waitFor();
  }
  await runQuery("SELECT to_timestamp(t.value) AS time, s.value AS host, s.value * 2 AS n FROM generate_series(0, 3) t, generate_series(1, 12) s");
  await page.getByText("the 8 largest of 12 series").waitFor();
});

test("the editor completes keywords, tables, columns and functions from the keyboard", async () => {
  await open("sql");
  await editor().fill("");
  /** @param {string} typed @param {string} suggestion */
  const accept = async (typed, suggestion) => {
    await page.keyboard.type(typed);
    await page.getByRole("option", { name: suggestion, selected: true }).waitFor();
    await page.keyboard.press("Tab");
  };
  await accept("sel", "SELECT keyword");
  await accept(" n FROM acc", "access log");
  await accept(" a WHERE a.cl", "client Struct");
  await accept(".us", "user id Int64");
  await accept(" = character_len", "character_length function");
  await page.keyboard.type("'sel') AND n\n");
  const sql = `SELECT n FROM access a WHERE a.client."user id" = character_length('sel') AND n\n`;
  assert.equal(await editor().inputValue(), sql);
  assert.deepEqual(await page.locator(".token-keyword").allTextContents(), ["SELECT", "FROM", "WHERE", "AND"]);

  await page.keyboard.type("< ");
  for (const key of ["Control+Space", "s", "t", "a", "t", "ArrowDown", "ArrowUp", "Enter"]) await page.keyboard.press(key);
  assert.equal(await editor().inputValue(), `${sql}< status`);
  await page.keyboard.press("Control+Enter");
  await page.getByText("1 row in").waitFor();
  for (const key of ["Control+Space", "Escape", "Tab"]) await page.keyboard.press(key);
  assert.equal(await page.locator(":focus").textContent(), "Run");
});

test("tokens cover any text, and completion accepts any position", async () => {
  await open("sql");
  const failures = await page.evaluate(async () => {
    const [{ tokenize }, { complete }] = [await import("/console/tokens.js"), await import("/console/completion.js")];
    const parts = ["'", '"', "--", "/*", "*/", "\n", " ", ".", ",", "(", "FROM ", "AS ", "t", "1e", "$1", "é", "😀", "\\"];
    const catalog = { tables: [{ name: "t", kind: "log" }], functions: ["f"], loadedColumns: () => [{ name: "t", type: "Int64", fields: [] }] };
    let seed = 1;
    const random = (/** @type {number} */ bound) => (seed = (seed * 48271) % 2147483647) % bound;
    return Array.from({ length: 3000 }, () => Array.from({ length: random(12) }, () => parts[random(parts.length)]).join("")).filter((sql) => {
      const caret = random(sql.length + 1);
      const { start, end } = complete(sql, caret, catalog);
      return tokenize(sql).map(({ text }) => text).join("") !== sql || start > caret || end < caret;
    });
  });
  assert.deepEqual(failures, []);
});

test("the tree inserts the path of a nested column, which can be undone", async () => {
  await open("sql");
  await editor().fill("SELECT");
  await page.locator("summary", { hasText: "access" }).press("Enter");
  await page.getByRole("button", { name: "user id" }).press("Enter");
  assert.equal(await editor().inputValue(), 'SELECT client."user id"');
  await page.keyboard.press("Control+z");
  assert.doesNotMatch(await page.locator(".editor pre").textContent(), /client/);
});

test("Follow shows new records, and shortcuts open pages", async () => {
  await open("logs");
  await page.getByRole("link", { name: "access" }).waitFor();
  await page.keyboard.press("/");
  await page.keyboard.type("acc");
  await page.keyboard.press("Enter");
  await page.keyboard.press("Enter");
  await page.getByRole("cell", { name: "country" }).first().waitFor();
  await page.getByLabel("Follow").check();
  produce("access", ['{"news":"fresh"}']);
  await page.getByRole("cell", { name: "fresh" }).waitFor();
  await page.getByLabel("Follow").blur();
  const pages = { v: "No running queries.", m: "The registry has no schemas", a: "This server has no accounts", c: "This server is not part of a cluster" };
  for (const [key, text] of Object.entries(pages)) {
    await page.keyboard.type(`g${key}`);
    await page.getByText(text).waitFor();
  }
});

test("the Actors page shows the tree, and a killed actor restarts", async () => {
  await open("actors");
  await page.getByRole("row", { name: /views/ }).getByRole("button", { name: "Kill" }).click();
  await page.getByRole("cell", { name: "server/maintenance/views: killed" }).first().waitFor();
  await page.getByRole("row", { name: /views \d+ running .* 1 0 Kill/ }).waitFor();
});

test("consumer groups show their lag", async () => {
  run("log", "create", "jobs");
  produce("jobs", ["1", "2", "3"]);
  run("consume", "jobs", "--group", "workers", "--max", "3");
  produce("jobs", ["4", "5"]);
  await open("server");
  await page.getByRole("row", { name: "workers jobs 2" }).waitFor();
});

test("the editor runs Batuta, and shows maps as rows", async () => {
  await runQuery("(for [n '(6 7)] {:square (* n n)})");
  await page.getByRole("columnheader", { name: "square" }).waitFor();
  assert.equal(await page.getByRole("cell", { name: "49" }).count(), 1);
});

test("an error is marked in the query, and a long query can be cancelled", async () => {
  await runQuery("SELECT n,\n  stats FROM access");
  assert.equal(await page.locator("mark").textContent(), "stats");
  await runQuery("SELECT count(*) FROM generate_series(1, 1000000000000) WHERE value % 7 = 1");
  await page.getByRole("button", { name: "Cancel" }).click();
  await page.getByText("Cancelled").waitFor();
});

test("the Schemas page agrees with the registry", async () => {
  /** @param {string} method @param {string} path @param {object} [body] */
  const call = async (method, path, body) => {
    const response = await fetch(registry + path, { method, headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) });
    assert.ok(response.ok, `${method} ${path}`);
    return response.json();
  };
  await call("PUT", "/config/orders", { compatibility: "NONE" });
  for (const name of ["first", "second", "third"]) {
    await call("POST", "/subjects/orders/versions", { schema: JSON.stringify({ type: "record", name, doc: MARKUP, fields: [] }) });
  }
  for (const subject of ["deleted", "purged", "users"]) {
    await call("POST", `/subjects/${subject}/versions`, { schemaType: "PROTOBUF", schema: 'syntax = "proto3"; message User {}' });
  }
  for (const path of ["orders/versions/2", "deleted", "purged", "purged?permanent=true"]) await call("DELETE", `/subjects/${path}`);
  await open("schemas");
  await page.locator(".detail pre", { hasText: "third" }).waitFor();
  assert.deepEqual(await page.locator(".grid td:first-child").allTextContents(), await call("GET", "/subjects"));
  const versions = await call("GET", "/subjects/orders/versions");
  assert.deepEqual(await page.getByLabel("Version").locator("option").allTextContents(), versions.reverse().map((number) => `Version ${number}`));
  await page.getByLabel("Version").selectOption("Version 1");
  assert.match(await page.locator(".detail").textContent(), /AVRO.*NONE[^]*first/);
  await assertNoMarkup();
  await page.getByRole("cell", { name: "users" }).click();
  assert.match(await page.locator(".detail").textContent(), /PROTOBUF.*BACKWARD[^]*message User/);
});

test("the Cluster page shows nodes, leaders and a failed node", async () => {
  const [first, second] = [`${directory}/first`, `${directory}/second`];
  const { token } = JSON.parse(pyralog(["cluster", "init", "--json", "--data-dir", first, "--set", "cluster.listen=127.0.0.1:0"]));
  const { address } = await startLogServer("--data-dir", first, "--http", "off", "--name", "north");
  pyralog(["log", "create", "orders", "--partitions", "1", "--server", address]);
  pyralog(["cluster", "join", "--server", address, "--token", token, "--data-dir", second, "--set", "cluster.listen=127.0.0.1:0", "--set", "server.node_name=south"]);
  const { child } = await startLogServer("--data-dir", second, "--http", "off", "--name", "south");
  await page.goto(`${await startQueryServer(address)}#/cluster`);
  await page.getByText("2 of 2").waitFor();
  const version = pyralog(["--version"]).split(/\s/)[1];
  await page.getByRole("row", { name: new RegExp(`north.*ok leader ${version}`) }).waitFor();
  await page.getByRole("row", { name: /^0 north north/ }).waitFor();
  child.kill("SIGKILL");
  await page.getByRole("row", { name: /south.*(stopped|unresponsive)/ }).waitFor();
  await page.getByText("1 of 2").waitFor();
});

test("the Databases page draws tables, foreign keys, arrows and equations", async () => {
  const { address } = await startLogServer("--data-dir", `${directory}/databases`, "--http", "off");
  const sql = (/** @type {string[]} */ ...args) => pyralog(["sql", "--server", address, ...args]);
  sql("CREATE DATABASE shop");
  sql("--database", "shop", `CREATE TABLE users (id INT PRIMARY KEY, "<b>name</b>" TEXT, referrer INT REFERENCES users);
    CREATE TABLE addresses (id INT PRIMARY KEY, user_id INT REFERENCES users); CREATE COLLECTION products;
    CREATE TABLE orders (id INT PRIMARY KEY, user_id INT, address_id INT, details JSON);
    CREATE SCHEMA CATEGORY sales AS (ARROW buyer: orders (user_id) -> users, ARROW ship_to: orders (address_id) -> addresses PARTIAL,
      ARROW resident: addresses (user_id) -> users, ARROW product: orders (details ->> 'sku') -> products,
      EQUATION own_address: ship_to.resident = buyer)`);
  await page.goto(`${await startQueryServer(address)}#/databases`);
  await page.getByRole("row", { name: "equation own_address orders ship_to.resident = buyer" }).waitFor();
  const texts = (/** @type {string} */ selector) => page.locator(`.diagram ${selector}`).allTextContents();
  assert.deepEqual(await texts(".name"), ["addresses", "orders", "products (collection)", "users"]);
  assert.deepEqual(await texts(".foreign text"), ["user_id", "referrer"]);
  assert.deepEqual(await texts(".arrow:not(.partial) text"), ["buyer", "resident", "product"]);
  assert.deepEqual(await texts(".partial text"), ["ship_to"]);
  assert.ok((await texts("text")).includes("<b>name</b> text"));
});

test("queries across models give the manual's results, and nodes and triples are drawn", async () => {
  const { address } = await startLogServer("--data-dir", `${directory}/shop`, "--http", "off");
  pyralog(["example", "shop", "--server", address]);
  await page.goto(`${await startQueryServer(address)}#/sql`);
  await page.getByLabel("Database").selectOption("shop");
  const show = async (/** @type {string} */ sql) => {
    await editor().fill(sql);
    await Promise.all([page.waitForResponse(/\/sql$/), editor().press("Control+Enter")]);
    await page.getByRole("button", { name: "Run", exact: true }).waitFor();
  };
  const examples = [...readFileSync("docs/models/joins.md", "utf8").matchAll(/```sql\n([^`]*)```\s*```text\n.*\n.*\n([^`]*)\n```/g)];
  assert.equal(examples.length, 5);
  const value = (/** @type {string} */ text) => Number(text) || text;
  for (const [, sql, rows] of examples) {
    await show(sql);
    const cells = await page.locator(".grid tbody tr:not(.space) td").allTextContents();
    assert.deepEqual(cells.map(value), rows.trim().split(/\s*\n\s*| {2,}/).map(value), sql);
  }

  await show("CYPHER social $$ MATCH p = (:User {id: 1})-->() RETURN p $$");
  await page.locator(".graph .node").first().waitFor();
  assert.deepEqual(new Set(await page.locator(".graph .edge text").allTextContents()), new Set(["FOLLOWS"]));
  assert.equal(await page.locator(".graph .node").count(), (await page.locator(".graph .edge").count()) + 1);
  await show("SELECT s, p, o FROM ontology WHERE p LIKE '%watts' ORDER BY s");
  await page.locator(".graph").getByText("kettle", { exact: true }).waitFor();
  assert.deepEqual(await page.locator(".graph .node text").allTextContents(), ["kettle", "2200", "lamp", "9"]);
});

test("the editor runs GraphQL queries and subscriptions, and marks their errors", async () => {
  const { address } = await startLogServer("--data-dir", `${directory}/graphql`, "--http", "off");
  const sql = (/** @type {string} */ text) => pyralog(["sql", "--server", address, `USE notes; ${text}`]);
  pyralog(["sql", "--server", address, "CREATE DATABASE notes"]);
  sql("CREATE TABLE notes (id INT PRIMARY KEY, body TEXT); CREATE CHANGEFEED FOR notes; INSERT INTO notes VALUES (1, '<b>tea</b>')");
  await page.goto(`${await startQueryServer(address)}#/sql?database=notes`);
  const show = async (/** @type {string} */ text) => {
    await editor().fill(text);
    await editor().press("Control+Enter");
  };
  await show("# A comment.\n{ notes { body } }");
  await page.getByText(/^Done in/).waitFor();
  assert.deepEqual(JSON.parse(await page.locator("pre.json").innerText()), { data: { notes: [{ body: "<b>tea</b>" }] } });
  await show("query { notes { title } }");
  await page.getByRole("alert").filter({ hasText: "title" }).locator("mark").waitFor();
  await show("mutation { deleteNotes(where: {id: {eq: 1}}) { count } }");
  await page.getByRole("alert").filter({ hasText: "read-only" }).waitFor();
  await show("subscription { notesChanges(from: EARLIEST) { after { body } } }");
  await page.locator("pre.json").getByText("<b>tea</b>").waitFor();
  sql("INSERT INTO notes VALUES (2, 'coffee')");
  await page.locator("pre.json").getByText("coffee").waitFor();
  await page.getByRole("button", { name: "Cancel" }).click();
  await page.getByText("Cancelled").waitFor();
});

// This test is last, because the first account makes the server require a login.
test("pages show only what the account may see", async () => {
  const password = "correct horse battery staple";
  const addUser = (/** @type {string[]} */ ...args) => pyralog(["user", "add", ...args, "--password-stdin", "--server", server], password);
  addUser("ann");
  run("role", "add", "analysts", "read:query", "read:log:access");
  addUser("bob", "role:analysts", "write:log:jobs");
  run("token", "add", "ci", "--user", "bob");

  page = await openPage({ httpCredentials: { username: "ann", password } });
  await open("accounts");
  for (const name of ["ann admin:server never", "bob analysts write:log:jobs never", /analysts .*read:query.* bob/, /bob\+ci bob \d{4}-/]) {
    await page.getByRole("row", { name }).waitFor();
  }

  page = await openPage({ httpCredentials: { username: "bob", password } });
  await open("accounts");
  await page.getByText("You can see only your own account").waitFor();
  assert.deepEqual(await page.locator("td:first-child").allTextContents(), ["bob", "analysts", "bob+ci"]);
  for (const [path, grant] of [["schemas", "read:log:_schemas"], ["cluster", "read:server"], ["server", "read:server"], ["logs/many", "read:log:many"]]) {
    await open(path);
    await page.getByRole("alert").filter({ hasText: "Permission denied" }).filter({ hasText: grant }).waitFor();
  }
  assert.equal((await page.request.get(`${url}logs/many/replicas`)).status(), 403);
  await open("sql");
  await page.locator(".tree summary").first().waitFor();
  assert.deepEqual(await page.locator(".tree summary").allTextContents(), ["access", "jobs"]);

  // Two accounts use one browser, one after the other.
  page = await openPage();
  const logIn = (/** @type {string} */ user) => page.setExtraHTTPHeaders({ Authorization: `Basic ${btoa(`${user}:${password}`)}` });
  // This query server has no account to list databases with, and its 401 would open the browser's password prompt.
  await page.route("**/sql", (route) => route.abort());
  await logIn("ann");
  await runQuery("SELECT 'private'");
  await page.getByRole("alert").first().waitFor();
  await open("sql");
  assert.equal(await editor().inputValue(), "SELECT 'private'");
  await logIn("bob");
  await open("sql");
  assert.equal(await editor().inputValue(), "");
  assert.doesNotMatch(await page.evaluate(() => JSON.stringify(localStorage)), /private/);
});
