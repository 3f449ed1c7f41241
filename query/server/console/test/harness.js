// Starts log servers, query servers and Chromium for the browser tests.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { chromium } from "playwright-core";

const programs = process.env.PROGRAMS;
export const directory = mkdtempSync(`${tmpdir()}/pyralog-console-`);
const env = { ...process.env, XDG_CACHE_HOME: `${directory}/cache`, XDG_CONFIG_HOME: `${directory}/config` };

/** Unoptimized programs on a busy machine can be this slow. */
const TIMEOUT_MS = 120_000;

/** @type {import("node:child_process").ChildProcess[]} */
const children = [];

/** @type {string[]} Uncaught exceptions and violations of the Content-Security-Policy. */
const pageErrors = [];

const browser = await chromium.launch({
  executablePath: execFileSync("which", ["chromium"], { encoding: "utf8" }).trim(),
  args: ["--disable-gpu", "--disable-background-networking", "--disable-component-update", "--disable-sync", "--no-first-run"],
});

/**
 * Starts a program, and waits until its output matches `ready`, whose first group is the program's address.
 *
 * @param {string} program @param {string[]} args @param {RegExp} ready
 * @returns {Promise<{ address: string, child: import("node:child_process").ChildProcess }>}
 */
function start(program, args, ready) {
  const child = spawn(`${programs}/${program}`, args, { env, stdio: ["ignore", "pipe", "inherit"] });
  children.push(child);
  return new Promise((resolve, reject) => {
    let output = "";
    child.stdout.on("data", (data) => {
      const match = ready.exec((output += data));
      if (match) resolve({ address: match[1], child });
    });
    child.on("exit", (code) => reject(new Error(`${program} exited with ${code}`)));
    setTimeout(() => reject(new Error(`${program} did not start`)), TIMEOUT_MS).unref();
  });
}

/** @param {...string} args */
export const startLogServer = (...args) => start("pyralog", ["serve", "--shards", "1", "--listen", "127.0.0.1:0", "--kafka", "off", "--redis", "off",
  "--log-level", "error", "--set", "cluster.listen=127.0.0.1:0", ...args], /listening native (\S+)[^]*ready/);

/** Returns the URL of the console. @param {string} server */
export const startQueryServer = async (server) =>
  (await start("pyralog-query", ["--serve", "--listen", "127.0.0.1:0", "--server", server], /console (\S+)\n/)).address;

/** Runs `pyralog`, and returns its output. @param {string[]} args @param {string | Buffer} [input] */
export const pyralog = (args, input) => execFileSync(`${programs}/pyralog`, args, { env, input, encoding: "utf8", stdio: "pipe", timeout: TIMEOUT_MS });

/** @param {import("playwright-core").BrowserContextOptions} [options] */
export async function openPage(options) {
  const page = await browser.newPage(options);
  page.setDefaultTimeout(TIMEOUT_MS);
  page.on("pageerror", (error) => pageErrors.push(String(error.stack)));
  page.on("console", (message) => /Content.Security.Policy/.test(message.text()) && pageErrors.push(message.text()));
  return page;
}

export function assertNoPageErrors() {
  assert.deepEqual(pageErrors.splice(0), []);
}

export async function stopAll() {
  await browser.close();
  await Promise.all(children.map((child) => child.kill("SIGKILL") && once(child, "exit")));
  rmSync(directory, { recursive: true });
}
