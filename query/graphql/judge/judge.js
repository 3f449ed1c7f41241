// Checks the server with the audits of `graphql-http`, the `graphql-ws` client, and the reference implementation `graphql`.

import assert from "node:assert/strict";
import { once } from "node:events";
import { after, before, test } from "node:test";
import { buildClientSchema, getIntrospectionQuery, graphql, parse, validate, validateSchema } from "graphql";
import { auditServer } from "graphql-http";
import { WebSocket } from "ws";
import { Generator, Model, SQL, TABLES } from "./model.js";
import { Servers } from "./servers.js";

const servers = new Servers(process.env.PYRALOG ?? "target/debug/pyralog");

/** @type {import("graphql").GraphQLSchema} */
let schema;

const OTHER_MODELS = `CREATE COLLECTION docs SCHEMA '{"properties": {"n": {"type": "number"}, "a-b": {}}}'; CREATE KEYSPACE pairs; CREATE GRAPH g;
  CREATE RDF STORE r; CREATE TABLE "1 Query" ("null" BYTEA, "__x" VECTOR(2), "é" INTERVAL)`;

/** Returns a table's name and rows. @param {string} table */
const read = async (table) => [table, (await servers.sql(`SELECT * FROM ${table}`)).trim().split("\n").map((it) => JSON.parse(it))];

before(async () => {
  await servers.start(`${SQL}; ${OTHER_MODELS}`);
  const options = { specifiedByUrl: true, directiveIsRepeatable: true, schemaDescription: true, inputValueDeprecation: true };
  const { data, errors } = await servers.graphql(getIntrospectionQuery(options));
  assert.equal(errors, undefined);
  schema = buildClientSchema(data);
});

after(() => servers.stop());

test("the reference implementation accepts the schema", () => {
  assert.deepEqual(validateSchema(schema), []);
  assert.ok(schema.getSubscriptionType()?.getFields().notesChanges);
});

test("every audit of graphql-http passes", async (context) => {
  const results = await auditServer({ url: servers.url });
  assert.deepEqual(results.flatMap((it) => (it.status === "ok" ? [] : [`${it.name}: ${it.reason}`])), []);
  assert.ok(results.length > 50);
  context.diagnostic(`${results.length} audits`);
});

test("generated queries have the responses of the reference implementation", async () => {
  const rootValue = new Model(Object.fromEntries(await Promise.all(Object.keys(TABLES).map(read)))).root();
  const generator = new Generator(Number(process.env.SEED ?? 1));
  for (let left = Number(process.env.QUERIES ?? 100); left > 0; left--) {
    const source = generator.query();
    const [expected, found] = [await graphql({ schema, source, rootValue }), await servers.post(servers.url, { query: source })];
    assert.equal(found, JSON.stringify(expected), `${source}\nexpected ${JSON.stringify(expected)}\nfound    ${found}`);
  }
});

test("documents that the reference implementation rejects are rejected", async () => {
  for (const source of [
    "{ users }", "{ users { id { id } } }", "{ users(limit: 1.5) { id } }", "{ usersByKey { id } }", "{ a: users { id } a: orders { id } }",
    "{ users { ...F } } fragment F on Users { boss { ...F } }", "{ users { ... on Orders { id } } }", "query ($a: Int) { users { id } }",
    "query ($a: String) { users(limit: $a) { id } }", "query @transaction { users { id } }", "{ users(orderBy: {field: total}) { id } }",
    "mutation { deleteUsers { count } }", "subscription { a: notesChanges { op } b: notesChanges { op } }",
  ]) {
    assert.notDeepEqual(validate(schema, parse(source)), [], source);
    const response = await servers.graphql(source);
    assert.deepEqual([Object.keys(response), response.errors[0].extensions.code], [["errors"], "InvalidQuery"], source);
  }
});

test("the graphql-ws client runs mutations, and resumes a subscription", async () => {
  const { client, started } = await servers.connect();
  const run = async (/** @type {string} */ query) => (await client.iterate({ query }).next()).value;
  const query = "subscription ($after: String) { change: notesChanges(after: $after) { cursor op before { body } after { id body doc } } }";
  assert.deepEqual(validate(schema, parse(query)), []);
  const live = client.iterate({ query });
  await started();
  assert.deepEqual(await run('mutation { createNotes(input: {body: "a", doc: {n: [1]}}) { count } }'), { data: { createNotes: { count: 1 } } });
  const { cursor, ...first } = /** @type {any} */ ((await live.next()).value).data.change;
  assert.deepEqual(first, { op: "INSERT", before: null, after: { id: "1", body: "a", doc: { n: [1] } } });
  await live.return?.();

  await run('mutation { updateNotes(where: {id: {eq: 1}}, set: {body: "b"}) { count } }');
  const resumed = client.iterate({ query, variables: { after: cursor } });
  await run("mutation { deleteNotes(where: {id: {eq: 1}}) { count } }");
  for (const expected of [["UPDATE", "a"], ["DELETE", "b"]]) {
    const { change } = /** @type {any} */ ((await resumed.next()).value).data;
    assert.deepEqual([change.op, change.before.body], expected);
  }
  await resumed.return?.();
  await assert.rejects(run("{ missing }"), (/** @type {any} */ errors) => errors[0].extensions.code === "InvalidQuery");
  await client.dispose();
});

test("a violation of the WebSocket protocol closes the socket with its code", async () => {
  const [init, subscribe] = [{ type: "connection_init" }, { type: "subscribe", id: "1", payload: { query: "subscription { notesChanges { op } }" } }];
  /** @type {[number, object[]][]} */
  const cases = [[4401, [subscribe]], [4429, [init, init]], [4409, [init, subscribe, subscribe]], [4400, [init, { type: "next" }]], [4408, []]];
  await Promise.all(cases.map(async ([code, messages]) => {
    const socket = new WebSocket(servers.url.replace("http", "ws"), "graphql-transport-ws");
    await once(socket, "open");
    messages.forEach((it) => socket.send(JSON.stringify(it)));
    assert.equal((await once(socket, "close"))[0], code);
  }));
});
