// The console as a person uses it, in Chromium, against both servers.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { after, before, test } from "node:test";
import { chromium } from "playwright-core";

const programs = process.env.PROGRAMS;
const children = [];
let browser, page, server, url;

/** Starts a program and returns the first part of its output that fits. */
function start(program, args, wanted) {
  const child = spawn(`${programs}/${program}`, args, { stdio: ["ignore", "pipe", "inherit"] });
  children.push(child);
  return new Promise((found, failed) => {
    let text = "";
    child.stdout.on("data", (data) => {
      text += data;
      const match = wanted.exec(text);
      if (match) found(match[1]);
    });
    child.on("exit", (code) => failed(new Error(`${program} ended with ${code}`)));
  });
}

/** Appends values to a log, one a line. */
function produce(log, values) {
  execFileSync(`${programs}/pyralog`, ["produce", log, "--server", server], { input: `${values.join("\n")}\n` });
}

before(async () => {
  server = await start("pyralog", ["serve", "--memory-only", "--shards", "1", "--listen", "127.0.0.1:0", "--http", "off"], /listening native (\S+)[^]*ready/);
  url = await start("pyralog-query", ["--serve", "--listen", "127.0.0.1:0", "--server", server], /console (\S+)\n/);
  execFileSync(`${programs}/pyralog`, ["log", "create", "access", "--partitions", "2", "--server", server]);
  browser = await chromium.launch({
    executablePath: execFileSync("which", ["chromium"], { encoding: "utf8" }).trim(),
    args: ["--disable-background-networking", "--disable-component-update", "--disable-sync", "--no-first-run"],
  });
  page = await browser.newPage();
  page.setDefaultTimeout(120_000); // Programs without optimisation, beside other work.
  page.on("pageerror", (error) => assert.fail(error));
});

after(async () => {
  await browser?.close();
  for (const child of children) child.removeAllListeners("exit").kill();
});

test("from a file to a chart", async () => {
  produce("access", Array.from({ length: 300 }, (_, n) => JSON.stringify({ n, status: n % 3 ? 200 : 404 })));
  await page.goto(url);
  await page.getByRole("link", { name: "access" }).click();
  const by = page.getByLabel("Count records by");
  await by.focus();
  await by.locator("option", { hasText: "status" }).waitFor({ state: "attached" });
  await by.selectOption("status");
  await page.getByRole("img", { name: "records by status" }).waitFor();
  const bars = await page.locator("rect title").allTextContents();
  assert.deepEqual(bars, ["200: 200 records", "404: 100 records"]);
});

test("text of users stays text, and numbers keep their digits", async () => {
  const value = '{"id":9007199254740993,"name":"<img src=x onerror=document.title=1><script>document.title=2</script>"}';
  produce("access", [value]);
  await page.goto(`${url}#/logs/access`);
  await page.getByRole("cell", { name: "<img src=x" }).click();
  const shown = await page.locator(".detail pre").textContent();
  assert.equal(shown.replace(/\s+(?=["}])/g, "").replaceAll(": ", ":"), value);
  await page.goto(`${url}#/sql`);
  await page.getByLabel("Query", { exact: true }).fill("SELECT id, name FROM access WHERE id > 1000");
  await page.keyboard.press("Control+Enter");
  await page.getByRole("cell", { name: "9007199254740993" }).waitFor();
  assert.equal(await page.locator("main img, main script").count(), 0);
  assert.match(await page.title(), /^SQL/);
});

test("new records come by themselves, and keys lead everywhere", async () => {
  await page.goto(`${url}#/logs`);
  await page.getByRole("link", { name: "access" }).waitFor();
  await page.keyboard.press("/");
  await page.keyboard.type("acc");
  await page.keyboard.press("Enter");
  await page.keyboard.press("Enter");
  await page.getByLabel("Follow").check();
  produce("access", ['{"news":"fresh"}']);
  await page.getByRole("cell", { name: "fresh" }).waitFor();
  await page.getByLabel("Follow").blur();
  await page.keyboard.press("g");
  await page.keyboard.press("v");
  await page.getByRole("cell", { name: "No query runs." }).waitFor();
});

test("groups show how far they are behind", async () => {
  execFileSync(`${programs}/pyralog`, ["log", "create", "jobs", "--server", server]);
  produce("jobs", ["1", "2", "3"]);
  execFileSync(`${programs}/pyralog`, ["consume", "jobs", "--group", "workers", "--max", "3", "--server", server]);
  produce("jobs", ["4", "5"]);
  await page.goto(`${url}#/server`);
  await page.getByRole("row", { name: "workers jobs 2" }).waitFor();
});

test("a mistake is marked in the query, and a long query can be stopped", async () => {
  await page.goto(`${url}#/sql`);
  const editor = page.getByLabel("Query", { exact: true });
  await editor.fill("SELECT n,\n  stats FROM access");
  await editor.press("Control+Enter");
  assert.equal(await page.locator("mark").textContent(), "stats");
  await editor.fill("SELECT count(*) FROM generate_series(1, 1000000000) a, generate_series(1, 1000000000) b");
  await editor.press("Control+Enter");
  await page.getByRole("button", { name: "Stop" }).click();
  await page.getByText("Stopped").waitFor();
});
