// Adds many jobs to a BullMQ queue and removes them with one script. Usage: node bulk.js PORT add|drain [JOBS]
import assert from "node:assert/strict";
import { Queue } from "bullmq";

const [port, step, jobs = "0"] = process.argv.slice(2);
const queue = new Queue("bulk", { connection: { host: "127.0.0.1", port: Number(port) } });
if (step === "add") {
  for (let first = 0; first < Number(jobs); first += 1000) {
    const job = (/** @type {number} */ at) => ({ name: "mail", data: { to: `user-${first + at}@example.org` } });
    await queue.addBulk(Array.from({ length: 1000 }, (_, at) => job(at)));
  }
} else {
  await queue.drain();
  assert.equal(await queue.count(), 0);
}
await queue.close();
