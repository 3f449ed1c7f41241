// Has KafkaJS work with the server at an address.

import assert from "node:assert/strict";
import { SchemaRegistry, SchemaType } from "@kafkajs/confluent-schema-registry";
import { CompressionTypes, Kafka, logLevel } from "kafkajs";

/** @typedef {{ member: number, partition: number, message: import("kafkajs").KafkaMessage }} Read */

const kafka = new Kafka({ brokers: [process.argv[2]], logLevel: logLevel.NOTHING });
const producer = kafka.producer({ idempotent: true });

/**
 * Joins a group.
 * @param {string} topic
 * @param {(read: Read) => void} read
 */
async function join(topic, read, member = 0) {
  const consumer = kafka.consumer({ groupId: topic, heartbeatInterval: 200, maxWaitTimeInMs: 100 });
  await consumer.connect();
  await consumer.subscribe({ topic, fromBeginning: true });
  await consumer.run({ eachMessage: async ({ partition, message }) => read({ member, partition, message }) });
  return consumer;
}

/** Keys, headers, null values and times, with both codecs that it has. */
async function recordsComeBackAsTheyWere() {
  for (const compression of [CompressionTypes.None, CompressionTypes.GZIP]) {
    const topic = `kafkajs-codec-${compression}`;
    const messages = Array.from({ length: 200 }, (_, number) => ({
      key: number === 7 ? null : `k${number}`,
      value: number === 7 ? null : String(number).padStart(300, "0"),
      headers: { a: ["1", "2"], b: "" },
      timestamp: String(1_700_000_000_000 + number),
      partition: 0,
    }));
    await producer.send({ topic, compression, messages });
    /** @type {Read[]} */
    const reads = [];
    await new Promise((done, failed) => {
      join(topic, (read) => reads.push(read) === messages.length && done(read)).catch(failed);
    });
    const found = reads.map(({ partition, message: { key, value, headers = {}, timestamp } }) => ({
      key: key && key.toString(),
      value: value && value.toString(),
      headers: { a: [headers.a].flat().map(String), b: String(headers.b) },
      timestamp,
      partition,
    }));
    assert.deepEqual(found, messages);
  }
}

/** Three members share six partitions. One leaves, and the others take over. */
async function groupsSharePartitions() {
  const topic = "kafkajs-shared";
  const partitions = [0, 1, 2, 3, 4, 5];
  /** @type {(read: Read) => void} */
  let seen = () => {};
  const members = await Promise.all([0, 1, 2].map((member) => join(topic, (read) => seen(read), member)));
  /**
   * Writes to all partitions until each member reads as many of them as wanted.
   * @param {number[]} wanted
   */
  const until = async (...wanted) => {
    for (let round = 0, shares = [0]; String(shares) !== String(wanted); round++) {
      const value = `${wanted} ${round}`;
      const readers = new Map();
      const all = new Promise((done) => {
        seen = ({ member, partition, message }) => {
          if (String(message.value) === value && readers.set(partition, member).size === partitions.length) done(null);
        };
      });
      await producer.send({ topic, messages: partitions.map((partition) => ({ partition, value })) });
      await all;
      shares = members.map((_, member) => [...readers.values()].filter((reader) => reader === member).length);
    }
  };
  await until(2, 2, 2);
  await members[0].disconnect();
  await until(0, 3, 3);
}

/** One transaction is aborted, the next one committed. */
async function onlyWhatIsCommittedIsRead() {
  const topic = "kafkajs-moved";
  const mover = kafka.producer({ transactionalId: topic, maxInFlightRequests: 1 });
  await mover.connect();
  for (const end of /** @type {const} */ (["abort", "commit"])) {
    const transaction = await mover.transaction();
    await transaction.send({ topic, messages: [{ partition: 0, value: end }] });
    await transaction[end]();
  }
  /** @type {Read} */
  const first = await new Promise((done, failed) => join(topic, done).catch(failed));
  assert.equal(String(first.message.value), "commit");
}

async function administratorsMakeChangeAndDeleteTopics() {
  const [admin, topic] = [kafka.admin(), "kafkajs-made"];
  await admin.connect();
  await admin.createTopics({ topics: [{ topic, numPartitions: 2 }] });
  await admin.createPartitions({ topicPartitions: [{ topic, count: 5 }] });
  assert.equal((await admin.fetchTopicMetadata({ topics: [topic] })).topics[0].partitions.length, 5);
  await admin.deleteTopics({ topics: [topic] });
  assert.ok(!(await admin.listTopics()).includes(topic));
}

/** Orders are read with the schemas that they were written with, and a text is no number. */
async function schemasAreKeptAndCompared() {
  const registry = new SchemaRegistry({ host: String(process.env.SCHEMA_REGISTRY) });
  const avro = (type = "long") => ({ type: "record", name: "Order", fields: [{ name: "number", type }] });
  const json = (type = "integer") => ({ title: "Order", type: "object", properties: { number: { type } } });
  const protobuf = (type = "int32") => `syntax = "proto3"; package shop; message Order { ${type} number = 1; }`;
  /** @type {[Exclude<SchemaType, SchemaType.UNKNOWN>, string, string][]} */
  const cases = [
    [SchemaType.AVRO, JSON.stringify(avro()), JSON.stringify(avro("string"))],
    [SchemaType.JSON, JSON.stringify(json()), JSON.stringify(json("string"))],
    [SchemaType.PROTOBUF, protobuf(), protobuf("string")],
  ];
  for (const [type, sound, changed] of cases) {
    const subject = `kafkajs-${type}-value`;
    const { id } = await registry.register({ type, schema: sound }, { subject });
    const order = await registry.decode(await registry.encode(id, { number: 7 }));
    assert.equal(order.number, 7);
    await assert.rejects(registry.register({ type, schema: changed }, { subject }), /incompatible/);
  }
}

await producer.connect();
await recordsComeBackAsTheyWere();
await groupsSharePartitions();
await onlyWhatIsCommittedIsRead();
await administratorsMakeChangeAndDeleteTopics();
await schemasAreKeptAndCompared();
process.exit(); // its consumers would go on
