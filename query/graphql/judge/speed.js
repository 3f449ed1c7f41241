// Measures a three-level query against the same query in SQL, and the time in which many subscriptions receive a change.

import assert from "node:assert/strict";
import { once } from "node:events";
import { parseArgs } from "node:util";
import { WebSocket } from "ws";
import { Servers } from "./servers.js";

const { values: options } = parseArgs({ options: {
  program: { type: "string", default: "target/debug/pyralog" },
  users: { type: "string", default: "2000" },
  subscriptions: { type: "string", default: "5000" },
  rounds: { type: "string", default: "30" },
  cpu: { type: "string", default: "0" },
} });
const [users, subscriptions, rounds] = [options.users, options.subscriptions, options.rounds].map(Number);

/** The subscriptions share this many sockets. */
const SOCKETS = 100;

const servers = new Servers(String(options.program));
await servers.start(`
  CREATE TABLE users (id INT PRIMARY KEY, name TEXT);
  CREATE TABLE orders (id INT PRIMARY KEY, user_id INT REFERENCES users, total NUMERIC(10, 2));
  CREATE TABLE items (order_id INT REFERENCES orders, line INT, product TEXT, PRIMARY KEY (order_id, line));
  CREATE TABLE ticks (id INT PRIMARY KEY);
  CREATE CHANGEFEED FOR ticks;
  INSERT INTO users SELECT n, 'user ' || n FROM generate_series(1, ${users}) AS s (n);
  INSERT INTO orders SELECT n, 1 + n % ${users}, n % 1000 FROM generate_series(1, ${5 * users}) AS s (n);
  INSERT INTO items SELECT n, line, 'product ' || n % 97 FROM generate_series(1, ${5 * users}) AS s (n), generate_series(1, 3) AS l (line)`,
["taskset", "--cpu-list", String(options.cpu)]);

/** @param {number[]} times */
const median = (times) => times.toSorted((a, b) => a - b)[times.length >> 1];

/** Compares the query for the first users with a join that returns its rows flat, and with one that nests them. @param {number} count */
async function compareQueries(count) {
  const query = `{ users(id_lte: ${count}) { name orders { id total items { line product } } } }`;
  const requests = [
    () => servers.post(servers.url, { query }),
    () => servers.sql(`SELECT u.name, o.id, o.total, i.line, i.product FROM users u LEFT JOIN orders o ON o.user_id = u.id
      LEFT JOIN items i ON i.order_id = o.id WHERE u.id <= ${count} ORDER BY u.id, o.id, i.line`),
    () => servers.sql(`SELECT u.name, o.orders FROM users u LEFT JOIN (
        SELECT user_id, json_agg(json_build_object('id', id, 'total', total, 'items', i.items) ORDER BY id) AS orders FROM orders LEFT JOIN (
          SELECT order_id, json_agg(json_build_object('line', line, 'product', product) ORDER BY line) AS items FROM items GROUP BY order_id
        ) i ON i.order_id = id GROUP BY user_id
      ) o ON o.user_id = u.id WHERE u.id <= ${count} ORDER BY u.id`),
  ];
  const times = requests.map(() => /** @type {number[]} */ ([]));
  // The first round fills the caches.
  for (let round = 0; round <= rounds; round++) {
    for (const [index, request] of requests.entries()) {
      const start = performance.now();
      const text = await request();
      if (round > 0) times[index].push(performance.now() - start);
      else assert.equal(text.match(/product \d/g)?.length, 15 * count, text.slice(0, 500));
    }
  }
  const [own, flat, nested] = times.map(median);
  const shown = (/** @type {number} */ time) => `${time.toFixed(1)} ms (ratio ${(own / time).toFixed(2)})`;
  console.log(`${count} users, ${15 * count} items: GraphQL ${own.toFixed(1)} ms, flat SQL ${shown(flat)}, nested SQL ${shown(nested)}`);
}

/** Measures from the start of a mutation until the last subscription has its event. */
async function measureSubscriptions() {
  let [received, allReceived] = [0, () => {}];
  const sockets = await Promise.all(Array.from({ length: SOCKETS }, async (_, first) => {
    const socket = new WebSocket(servers.url.replace("http", "ws"), "graphql-transport-ws");
    await once(socket, "open");
    socket.send('{"type":"connection_init"}');
    await once(socket, "message");
    for (let id = first; id < subscriptions; id += SOCKETS) {
      socket.send(JSON.stringify({ type: "subscribe", id: String(id), payload: { query: "subscription { ticksChanges { cursor after { id } } }" } }));
    }
    socket.send('{"type":"ping"}');
    assert.equal(String((await once(socket, "message"))[0]), '{"type":"pong"}');
    return socket.on("message", (/** @type {Buffer} */ message) => {
      assert.ok(message.includes('"next"'), "a subscription has ended");
      if (++received % subscriptions === 0) allReceived();
    });
  }));
  const times = [];
  for (let id = 0; id < rounds; id++) {
    const [start, all] = [performance.now(), new Promise((resolve) => (allReceived = () => resolve(null)))];
    await Promise.all([all, servers.graphql(`mutation { createTicks(input: {id: ${id}}) { count } }`)]);
    times.push(performance.now() - start);
  }
  console.log(`${subscriptions} subscriptions, commit included: median ${median(times).toFixed(1)} ms, maximum ${Math.max(...times).toFixed(1)} ms`);
  sockets.forEach((it) => it.terminate());
}

try {
  for (const count of [Math.min(20, users), users]) await compareQueries(count);
  await measureSubscriptions();
} finally {
  await servers.stop();
}
