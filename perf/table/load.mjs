// Loads a server through the TypeScript SDK or KafkaJS. loads.py describes the arguments.
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { Kafka, logLevel } from "kafkajs";
import { Client } from "pyralog";

const { library, address, log, records, lines, isRead } = JSON.parse(process.argv[2]);
const values = readFileSync(lines, "utf8")
  .trim()
  .split("\n")
  .map((line) => Buffer.from(line));

/** Passes the records to `send` in batches of about 1 MB. */
async function append(send) {
  for (let index = 0; index < records;) {
    const batch = [];
    for (let bytes = 0; bytes < 950_000 && index < records; index++) {
      batch.push({ value: values[index % values.length] });
      bytes += batch.at(-1).value.length + 16;
    }
    await send(batch);
  }
}

async function sdk() {
  const client = await Client.connect(address);
  const producer = await client.producer(log);
  if (!isRead) return () => append((batch) => Promise.all(batch.map((record) => producer.send(record))));
  return async () => {
    for await (const { offset } of await client.subscribe(log, { from: "earliest" })) if (offset + 1n >= records) break;
  };
}

async function kafka() {
  const client = new Kafka({ brokers: [address], logLevel: logLevel.NOTHING });
  if (!isRead) {
    const producer = client.producer();
    await producer.connect();
    return () => append((messages) => producer.send({ topic: log, messages }));
  }
  const consumer = client.consumer({ groupId: log, maxWaitTimeInMs: 10 });
  await consumer.subscribe({ topic: log, fromBeginning: true });
  let finish;
  const eachBatch = ({ batch, pause }) => Number(batch.lastOffset()) + 1 >= records && finish(pause());
  let resume;
  return async () => {
    const finished = new Promise((resolve) => (finish = resolve));
    if (resume) {
      consumer.seek({ topic: log, partition: 0, offset: "0" });
      resume();
    } else {
      await consumer.run({ autoCommit: false, eachBatch });
    }
    resume = await finished;
  };
}

const pass = await { sdk, kafka }[library]();
await pass();
console.log("warm");
await once(process.stdin, "data");
await pass();
console.log("done");
await once(process.stdin, "end");
process.exit();
