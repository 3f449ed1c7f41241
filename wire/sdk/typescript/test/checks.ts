// Tests the installed package with values that the adapter cannot express. The variable `ws` has the server's address.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, type NewRecord, type Value } from "pyralog";

const url = process.env.ws ?? "";
const client = await Client.connect(url);

async function rows(text: string): Promise<unknown> {
  return JSON.parse(JSON.stringify((await client.query(text)).toArray()));
}

await test("an invalid record fails alone", async () => {
  await client.createLog("checks", { partitions: 1 });
  const producer = await client.producer("checks");
  const headers = (count: number, length: number) =>
    Array<object>(count).fill({ name: "é", value: "x".repeat(length) });
  const fields = [
    ...[undefined, { a: 1 }, 42, new ArrayBuffer(1), "\ud800"].map((value) => ({ value })),
    ...[-1, 0.5, NaN, 1].map((partition) => ({ partition })),
    ...[{}, [null], [{ name: "a" }], [{ name: "\ud800", value: null }]].map((it) => ({ headers: it })),
    { key: "é".repeat(32_769) },
    { headers: headers(65, 0) },
    { headers: headers(64, 4095) },
  ];
  const largest = { key: "k".repeat(65_536), value: null, headers: headers(64, 4094) };
  for (const record of [
    [{ value: "x" }],
    "text",
    null,
    { vaule: "x" },
    ...fields.map((it) => ({ value: "", ...it })),
  ]) {
    const [first, invalid, last] = [largest, record, { value: "😀" }].map((it) => producer.send(it as NewRecord));
    await assert.rejects(invalid, { kind: "invalid" }, JSON.stringify(record).slice(0, 100));
    assert.equal((await first).offset + 1n, (await last).offset);
  }
  let isStored = false;
  void producer.send({ value: "" }).then(() => (isStored = true));
  await producer.flush();
  assert.ok(isStored);
});

await test("decimals are exact strings at any depth", async () => {
  const values = ["19.99", "-0.05", "0.00", null, "-123456789012345678901234567890123456.78"];
  const list = values.map((it) => `(${it ? `'${it}'` : "NULL"})`).join();
  for (const type of ["decimal(38,2)", "decimal(50,2)"]) {
    const expected = values.map((v) => ({ v }));
    assert.deepEqual(await rows(`SELECT column1::${type} AS v FROM (VALUES ${list})`), expected);
  }
  const nested = `SELECT [d, NULL] AS l, named_struct('a', [d]) AS s, map(['k'], [d]) AS m
    FROM (SELECT (-1.5)::decimal(4,1) AS d) q`;
  assert.deepEqual(await rows(nested), [{ l: ["-1.5", null], s: { a: ["-1.5"] }, m: { k: "-1.5" } }]);
  assert.deepEqual(await rows(`${nested} WHERE false`), []);
});

await test("repeated column names get a suffix", async () => {
  const text = "SELECT * FROM (SELECT 1::int AS id) a, (SELECT 'x' AS id) b, (SELECT true AS id_1) c";
  assert.deepEqual(await rows(text), [{ id: 1, id_2: "x", id_1: true }]);
  assert.deepEqual((await client.query(`${text} WHERE false`)).schema.names, ["id", "id_2", "id_1"]);
});

await test("unsupported parameters are invalid", async () => {
  for (const value of [[1], undefined, new Date(NaN), { a: 1 }, "\ud800", () => 1]) {
    await assert.rejects(client.query("SELECT $1", { args: [value as Value] }), { kind: "invalid" });
  }
});

await test("an address without its path gives a hint", async () => {
  await assert.rejects(Client.connect(url.replace("/rpc", "")), /lacks the path \/rpc/);
});

client.close();
