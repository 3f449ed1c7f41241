// Starts a log server and a query server, and sends requests to them.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { createClient } from "graphql-ws";
import { WebSocket } from "ws";

export const DATABASE = "judge";

export class Servers {
  directory = mkdtempSync(`${tmpdir()}/pyralog-graphql-`);
  env = { ...process.env, XDG_CACHE_HOME: `${this.directory}/cache`, XDG_CONFIG_HOME: `${this.directory}/config` };
  /** @type {import("node:child_process").ChildProcess[]} */
  children = [];
  address = "";
  origin = "";

  /** @param {string} program The path of `pyralog`, beside which `pyralog-query` must be. */
  constructor(program) {
    this.program = program;
    process.on("exit", () => this.children.forEach((child) => child.kill("SIGKILL")));
  }

  get url() {
    return `${this.origin}graphql/${DATABASE}`;
  }

  /** @param {string} sql The statements that fill the database. @param {string[]} [prefix] The command that runs the query server. */
  async start(sql, prefix = []) {
    const listeners = ["--listen", "127.0.0.1:0", "--kafka", "off", "--redis", "off", "--http", "off", "--set", "cluster.listen=127.0.0.1:0"];
    const serve = [this.program, "serve", "--shards", "1", "--log-level", "error", "--data-dir", `${this.directory}/data`, ...listeners];
    this.address = await this.spawn(serve, /listening native (\S+)[^]*ready/);
    this.command("sql", `CREATE DATABASE ${DATABASE}; USE ${DATABASE}; ${sql}`);
    this.origin = await this.spawn([...prefix, `${this.program}-query`, "--serve", "--listen", "127.0.0.1:0", "--server", this.address], /console (\S+)\n/);
  }

  /** Starts a program, and returns the first group of `ready` in its output. @param {string[]} command @param {RegExp} ready @returns {Promise<string>} */
  spawn([program, ...args], ready) {
    const child = spawn(program, args, { env: this.env, stdio: ["ignore", "pipe", "inherit"] });
    this.children.push(child);
    return new Promise((resolve, reject) => {
      let output = "";
      child.stdout.on("data", (data) => {
        const match = ready.exec((output += data));
        if (match) resolve(match[1]);
      });
      child.on("exit", (code) => reject(new Error(`${program} exited with ${code}`)));
    });
  }

  /** Runs `pyralog`. @param {...string} args */
  command(...args) {
    return execFileSync(this.program, [...args, "--server", this.address], { env: this.env, encoding: "utf8", stdio: "pipe" });
  }

  /** Returns the text of the response to a JSON request. @param {string} url @param {object} body */
  async post(url, body) {
    const response = await fetch(url, { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) });
    const text = await response.text();
    assert.equal(response.status, 200, text);
    return text;
  }

  /** @param {string} query @param {object} [variables] @returns {Promise<any>} */
  async graphql(query, variables) {
    return JSON.parse(await this.post(this.url, { query, variables }));
  }

  /** Returns the rows of an SQL query as JSON lines. @param {string} sql */
  sql(sql) {
    return this.post(`${this.origin}sql`, { sql, database: DATABASE, format: "ndjson" });
  }

  /** Returns a `graphql-ws` client, and a function that waits until its subscriptions have started. */
  async connect() {
    const client = createClient({ url: this.url.replace("http", "ws"), webSocketImpl: WebSocket, lazy: false, retryAttempts: 0 });
    /** @type {WebSocket} */
    const socket = await new Promise((resolve) => client.on("connected", (it) => resolve(/** @type {WebSocket} */ (it))));
    const started = async () => {
      // The client sends a subscription in a later task.
      await new Promise((resolve) => setImmediate(resolve));
      const pong = new Promise((resolve) => client.on("pong", resolve));
      socket.send(JSON.stringify({ type: "ping" }));
      await pong;
    };
    return { client, started };
  }

  async stop() {
    await Promise.all(this.children.map((child) => child.kill("SIGKILL") && once(child, "exit")));
    rmSync(this.directory, { recursive: true });
  }
}
