// Derives every public input from the stored logs, and verifies the stored proofs with snarkjs.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { createHash } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { poseidon2 } from "poseidon-lite";
import { groth16 } from "snarkjs";

const { PYRALOG = "", PYRALOG_NETWORK = "" } = process.env;
const cwd = mkdtempSync(join(tmpdir(), "anonymous-judge-"));
/** @type {Record<string, string>} */
const env = { HOME: cwd };
process.on("exit", () => rmSync(cwd, { recursive: true, force: true, maxRetries: 5 }));

/** Starts a service, and returns its first line. @type {(program: string, line: string) => Promise<string>} */
async function start(program, line) {
  const child = spawn(program, line.split(" "), { cwd, env, stdio: ["ignore", "pipe", "inherit"] });
  process.prependListener("exit", () => child.kill("SIGKILL"));
  return (await once(createInterface(child.stdout), "line"))[0];
}

/** @type {(program: string, line: string, input?: string) => string} */
const run = (program, line, input = "") =>
  execFileSync(program, line.split(" "), { cwd, env, input, encoding: "utf8", maxBuffer: 1 << 26 }).trim();
/** @type {(line: string, input?: string) => string} */
const anonymous = (line, input) => run(PYRALOG_NETWORK, `anonymous ${line}`, input);
/** @type {(data: string | Buffer) => Buffer} */
const sha256 = (data) => createHash("sha256").update(data).digest();
/** @type {(data: string | Buffer) => bigint} */
const hashToField = (data) => BigInt(`0x${sha256(data).toString("hex", 0, 31)}`);

/** Reads uncompressed arkworks points: little-endian coordinates with flags in the top two bits. @param {Buffer} bytes */
function pointReader(bytes) {
  let at = 0;
  const coordinate = () => {
    const number = Buffer.from(bytes.subarray(at, (at += 32)).toReversed()).toString("hex");
    return BigInt.asUintN(254, BigInt(`0x${number}`)).toString();
  };
  const pair = () => [coordinate(), coordinate()];
  const g1 = () => [...pair(), "1"];
  const list = () => Array.from({ length: bytes.readUInt32LE((at += 8) - 8) }, g1);
  return { g1, g2: () => [pair(), pair(), ["1", "0"]], list };
}

/** Returns the root of a tree of depth 16 whose other leaves are zero. @param {bigint[]} nodes */
function rootOf(nodes) {
  for (let level = 0, unused = 0n; level < 16; level++, unused = poseidon2([unused, unused])) {
    const below = nodes;
    const parent = (/** @type {number} */ at) => poseidon2([below[2 * at], below[2 * at + 1] ?? unused]);
    nodes = Array.from({ length: Math.ceil(below.length / 2) }, (_, at) => parent(at));
  }
  return nodes[0];
}

const flags = "--listen 127.0.0.1:0 --http off --kafka off --redis off --shards 1 --set server.pin=false";
env.PYRALOG__CLIENT__SERVERS = JSON.parse(await start(PYRALOG, `serve --json --data-dir data ${flags}`)).listen;
anonymous("setup reports --limit 2");
const names = ["a", "b", "c", "d", "e"];
const identities = names.map((name) => anonymous(`identity ${name}`));
anonymous(`add reports ${identities.join(" ")}`);
anonymous(`remove reports ${identities[1]}`);
const gateway = await start(PYRALOG_NETWORK, "anonymous gateway reports --listen 127.0.0.1:0");
const group = await (await fetch(`${gateway}/group`)).text();
writeFileSync(join(cwd, "group"), group);
const senders = ["e", "e", "c"];
const bodies = senders.map((name, at) => anonymous(`prove group --identity ${name}`, `report ${at}`));
for (const body of bodies) {
  assert.equal((await fetch(`${gateway}/records`, { method: "POST", body })).status, 201);
}

const secretOf = (/** @type {string} */ name) => BigInt(`0x${readFileSync(join(cwd, name), "utf8").trim().split(":")[1]}`);
const root = rootOf(names.map((name) => (name === "b" ? 0n : poseidon2([secretOf(name), 0n]))));
const definition = run(PYRALOG, "consume reports.members --max 1");
const points = pointReader(Buffer.from(JSON.parse(definition).verifying_key, "base64"));
const common = { protocol: "groth16", curve: "bn128" };
const key = {
  ...common,
  nPublic: 5,
  vk_alpha_1: points.g1(),
  vk_beta_2: points.g2(),
  vk_gamma_2: points.g2(),
  vk_delta_2: points.g2(),
  IC: points.list(),
};
const scope = hashToField(Buffer.concat([sha256(definition), Buffer.alloc(8)]));

const records = run(PYRALOG, "consume reports --format json").split("\n").map((line) => JSON.parse(line));
assert.equal(records.length, senders.length);
for (const [at, record] of records.entries()) {
  const envelope = JSON.parse(record.headers[0].value);
  const nullifier = poseidon2([secretOf(senders[at]), scope + BigInt(at % 2)]);
  assert.equal(BigInt(`0x${envelope.nullifier}`), nullifier);
  const reader = pointReader(Buffer.from(envelope.proof, "hex"));
  const proof = { ...common, pi_a: reader.g1(), pi_b: reader.g2(), pi_c: reader.g1() };
  const inputs = [root, scope, 2n, nullifier, hashToField(record.value)];
  assert(await groth16.verify(key, inputs.map(String), proof), `record ${at}`);
  for (const [index, input] of inputs.entries()) {
    assert(!(await groth16.verify(key, inputs.with(index, input + 1n).map(String), proof)), `input ${index}`);
  }
}
console.log(`snarkjs accepts ${records.length} stored proofs, and rejects each with any altered input`);
// The worker threads of snarkjs would keep the process alive.
process.exit(0);
