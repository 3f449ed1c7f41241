// Uses the installed package in a browser, and posts a report to the test's proxy.
import { Client, verifyReceipt } from "pyralog";

async function run(): Promise<unknown[]> {
  const client = await Client.connect(`ws://${location.host}/rpc`);
  const bytes = Uint8Array.of(0, 255);
  await client.createLog("page", { partitions: 1 });
  await (await client.producer("page")).send({ value: bytes });
  const table = await client.query("SELECT $1 AS n", { args: [2n ** 63n - 1n] });
  const { name } = await verifyReceipt(await client.notarize(bytes, { name: "page" }), bytes, location.hash.slice(1));
  const report: unknown[] = [table.getChild("n")?.get(0), name];
  const controller = new AbortController();
  try {
    for await (const { value } of await client.subscribe("page", { from: new Date(0), signal: controller.signal })) {
      report.unshift(value);
      setTimeout(() => controller.abort());
    }
  } catch (error) {
    report.push((error as Error).name);
  }
  return report;
}

await fetch("/report", { method: "POST", body: await run().then((report) => report.join(" "), String) });
