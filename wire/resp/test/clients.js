// ioredis, a job queue, and a web application with sessions, none of which knows that its server is not Redis.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { createInterface } from "node:readline";
import { after, test } from "node:test";
import { FlowProducer, Queue, QueueEvents, Worker } from "bullmq";
import { RedisStore } from "connect-redis";
import express from "express";
import session from "express-session";
import { Cluster, Redis } from "ioredis";
import { createClient } from "redis";

const data = mkdtempSync(`${tmpdir()}/pyralog-`);

/** @param {number} port @param {string[]} flags */
async function serve(port, ...flags) {
  const ports = ["--listen", "127.0.0.1:0", "--http", "off", "--kafka", "off", "--redis", `127.0.0.1:${port}`];
  const modest = ["--shards", "2", "--set", "server.pin=false", "--set", "server.spin=0s", "--log-level", "warn"];
  const child = spawn(process.argv[2], ["serve", "--json", ...ports, ...modest, ...flags], { stdio: ["ignore", "pipe", "inherit"] });
  const [line] = await once(createInterface({ input: child.stdout }), "line");
  const kill = () => (child.kill("SIGKILL"), once(child, "exit"));
  return { port: Number(JSON.parse(line).redis.split(":")[1]), kill };
}

let server = await serve(0, "--data-dir", data);
const connection = { host: "127.0.0.1", port: server.port };

async function killAndStart() {
  await server.kill();
  server = await serve(connection.port, "--data-dir", data);
}

after(async () => {
  await server.kill();
  rmSync(data, { recursive: true });
});

test("a web application has its sessions after kill -9", async (context) => {
  const client = await createClient({ socket: connection }).on("error", () => {}).connect();
  const store = new RedisStore({ client });
  const application = express().use(session({ store, secret: "for tests", resave: false, saveUninitialized: false }));
  application.get("/", (request, response) => {
    const own = /** @type {{ visits?: number }} */ (request.session);
    response.json((own.visits = (own.visits ?? 0) + 1));
  });
  const listener = application.listen(0, "127.0.0.1");
  context.after(() => (listener.close(), client.destroy()));
  await once(listener, "listening");
  const url = `http://127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (listener.address()).port}/`;
  const cookies = [];
  for (let user = 0; user < 50; user++) {
    const response = await fetch(url);
    assert.equal(await response.json(), 1);
    cookies.push(response.headers.getSetCookie()[0].split(";")[0]);
  }
  await killAndStart();
  await client.ping().catch(() => client.ping());
  for (const cookie of cookies) assert.equal(await (await fetch(url, { headers: { cookie } })).json(), 2);
  assert.equal(await store.length(), 50);
});

test("BullMQ has its jobs after kill -9, and runs them by priority, again after a failure, and children first", async (context) => {
  const filling = new Queue("jobs", { connection });
  await filling.addBulk([3, 1, 2].map((priority) => ({ name: `priority ${priority}`, data: {}, opts: { priority } })));
  await filling.close();
  await killAndStart();

  const [queue, flows] = [new Queue("jobs", { connection }), new FlowProducer({ connection })];
  const events = new QueueEvents("jobs", { connection });
  await events.waitUntilReady();
  /** @type {string[]} */
  const ran = [];
  const worker = new Worker("jobs", async (job) => {
    ran.push(job.name);
    await job.updateProgress(50);
    if (job.name === "flaky" && job.attemptsMade === 0) throw new Error("not yet");
    return job.name === "parent" ? Object.values(await job.getChildrenValues()) : job.data.echo;
  }, { connection });
  context.after(() => Promise.all([worker, events, flows, queue].map((open) => open.close())));
  const last = await queue.add("flaky", { echo: { é: [1.5] } }, { priority: 9, attempts: 2, backoff: 20, delay: 10 });
  assert.deepEqual(await last.waitUntilFinished(events), { é: [1.5] });
  const children = [{ name: "child", queueName: "jobs", data: { echo: 7 } }];
  assert.deepEqual(await (await flows.add({ name: "parent", queueName: "jobs", children })).job.waitUntilFinished(events), [7]);
  assert.deepEqual(ran, ["priority 1", "priority 2", "priority 3", "flaky", "flaky", "child", "parent"]);
  assert.equal(await queue.getCompletedCount(), 6);
  await queue.obliterate();
});

test("ioredis finds a node for each core", async (context) => {
  const cores = await serve(0, "--memory-only", "--set", "redis.core_ports=true");
  const [cluster, plain] = [new Cluster([{ ...connection, port: cores.port }]), new Redis(cores.port, connection.host)];
  context.after(() => (cluster.disconnect(), plain.disconnect(), cores.kill()));
  const keys = Array.from({ length: 100 }, (_, key) => `key:${key}`);
  await Promise.all(keys.map((key) => cluster.set(key, key)));
  assert.equal(cluster.nodes("master").length, 2);
  assert.deepEqual(await plain.mget(keys), keys);
  assert.deepEqual(await cluster.multi().hset("{a}1", "f", 1).sadd("{a}2", "m").exec(), [[null, 1], [null, 1]]);
});
