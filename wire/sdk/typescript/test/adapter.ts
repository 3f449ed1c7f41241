// Translates the requests of the scenario harness into calls of the installed package.
import { createInterface } from "node:readline";
import { Client, PyralogError, verifyReceipt } from "pyralog";
import type {
  ClientOptions,
  Consumer,
  Language,
  Producer,
  StoredRecord,
  Subscription,
  Transaction,
  Value,
} from "pyralog";

type WireValue = null | boolean | string | number | Record<string, string>;
type Texts =
  | "op"
  | "client"
  | "name"
  | "log"
  | "group"
  | "counter"
  | "content"
  | "file"
  | "note"
  | "receipt"
  | "key"
  | "text"
  | "query"
  | "database";

interface Request extends Record<Texts, string>, ClientOptions {
  urls: string[];
  partitions: number;
  count: number;
  from: "earliest" | "latest" | number | string[];
  records: {
    key: string | null;
    value: string | null;
    headers: { name: string; value: string | null }[];
    partition?: number;
  }[];
  language: Language;
  readOnly: boolean;
  args?: WireValue[];
  params?: Record<string, WireValue>;
  variables: Record<string, unknown>;
  graph?: string;
  transaction?: string;
  countOnly?: boolean;
}

const clients: Record<string, Client> = {};
const producers: Record<string, Producer | undefined> = {};
const subscriptions: Record<string, Subscription> = {};
const consumers: Record<string, Consumer> = {};
const transactions: Record<string, Transaction> = {};

const bytes = (text: string) => Buffer.from(text, "base64");
const nullable = (text: string | null) => (text === null ? null : bytes(text));

const operations: Record<string, (request: Request, client: Client) => unknown> = {
  connect: async (it) => void (clients[it.client] = await Client.connect(it.urls, it)),
  close: (_, client) => client.close(),
  createLog: (it, client) => client.createLog(it.log, it),
  produce: async (it, client) => {
    const producer = (producers[`${it.client} ${it.log}`] ??= await client.producer(it.log));
    const sent = it.records.map(({ key, value, headers, partition }) => {
      const decoded = headers.map((header) => ({ name: header.name, value: nullable(header.value) }));
      return producer.send({ key: nullable(key), value: nullable(value), headers: decoded, partition });
    });
    return Promise.all(sent);
  },
  subscribe: async ({ name, log, from }, client) => {
    const start = typeof from === "number" ? new Date(from) : typeof from === "string" ? from : from.map(BigInt);
    subscriptions[name] = await client.subscribe(log, { from: start });
  },
  read: async ({ name, count }) => {
    const records: StoredRecord[] = [];
    while (records.length < count) {
      const next = await subscriptions[name][Symbol.asyncIterator]().next();
      if (next.done) throw new Error("the subscription has ended");
      records.push(next.value);
    }
    return { records, positions: subscriptions[name].positions };
  },
  join: async (it, client) => void (consumers[it.name] = await client.consumer(it.group, it.log)),
  poll: async ({ name }) => ({
    records: await consumers[name].poll({ waitMs: 200 }),
    partitions: consumers[name].partitions,
  }),
  seek: ({ name }) => consumers[name].seek(0, 0n),
  commit: ({ name }) => consumers[name].commit(),
  leave: ({ name }) => consumers[name].commit().then(() => consumers[name].close()),
  ids: (it, client) => client.ids(it.count),
  createCounter: (it, client) => client.createCounter(it.counter),
  take: (it, client) => client.take(it.counter, it.count),
  notarize: (it, client) => client.notarize(bytes(it.content), { name: it.file, note: it.note, log: it.log }),
  verify: (it) => verifyReceipt(it.receipt, bytes(it.content), it.key),
  query,
  abandon: async (it, client) => {
    for await (const batch of client.batches(it.text)) return batch.numRows > 0;
  },
  graphql: (it, client) => client.graphql(it.query, it),
  begin: async (it, client) => void (transactions[it.name] = await client.begin(it.database)),
  commitTransaction: ({ name }) => transactions[name].commit(),
  rollback: ({ name }) => transactions[name].rollback(),
};

async function query(request: Request, client: Client): Promise<unknown> {
  const target = request.transaction === undefined ? client : transactions[request.transaction];
  const params =
    request.params && Object.fromEntries(Object.entries(request.params).map(([name, it]) => [name, decode(it)]));
  const options = { ...request, args: request.args?.map(decode), params };
  if (request.countOnly) {
    let count = 0;
    for await (const batch of target.batches(request.text, options)) count += batch.numRows;
    return { count };
  }
  const table = await target.query(request.text, options);
  const { fields } = table.schema;
  const cell = (row: number, column: number): unknown => {
    const value: unknown = table.getChildAt(column)?.get(row);
    return typeof value === "number" && !String(fields[column].type).startsWith("Float") ? String(value) : value;
  };
  const rows = Array.from({ length: table.numRows }, (_, row) => fields.map((_, column) => cell(row, column)));
  return { columns: fields.map(({ name }) => name), rows };
}

function decode(value: WireValue): Value {
  if (value === null || typeof value !== "object") return value;
  if ("int" in value) return BigInt(value.int);
  if ("float" in value) return Number(value.float);
  if ("bytes" in value) return bytes(value.bytes);
  if ("timestamp" in value) return new Date(Number(value.timestamp) / 1000);
  return "json" in value ? { json: value.json } : { decimal: value.decimal };
}

function encode(this: Record<string, unknown>, name: string, value: unknown): unknown {
  const original = this[name]; // A Buffer has already converted itself in `value`.
  if (original instanceof Uint8Array) return Buffer.from(original).toString("base64");
  return typeof value === "bigint" ? String(value) : value;
}

for await (const line of createInterface({ input: process.stdin })) {
  const request = JSON.parse(line) as Request;
  try {
    console.log(
      JSON.stringify({ ok: (await operations[request.op](request, clients[request.client])) ?? null }, encode),
    );
  } catch (error) {
    if (!(error instanceof PyralogError)) throw error;
    console.log(JSON.stringify({ error: { kind: error.kind, sqlstate: error.sqlstate, message: error.message } }));
  }
}
for (const client of Object.values(clients)) client.close();
