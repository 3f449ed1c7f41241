// Verifies notary receipts offline, in the steps that docs/reference/json-rpc.md lists.
import { ed25519 } from "@noble/curves/ed25519.js";
import { equalBytes, numberToBytesLE } from "@noble/curves/utils.js";
import { blake3 } from "@noble/hashes/blake3.js";
import { bytesToHex, concatBytes, hexToBytes, utf8ToBytes } from "@noble/hashes/utils.js";
import { PyralogError } from "./error.js";
import { check, deriveKey, node, verifyConsistency, verifyInclusion, view, type Tree } from "./merkle.js";
import { isWellFormed } from "./record.js";

/** The limit of the receipt format. */
const RECEIPT_LENGTH_MAX = 1 << 20;
const FIELDS = ["format", "name", "note", "length", "blake3", "salt", "record_proof", "checkpoint", "before"];

/** Bytes, or a stream of them such as a file. */
export type Content = Uint8Array | AsyncIterable<Uint8Array>;

/** The facts that a receipt proves. Times are microseconds since 1970, by the signer's clock. */
export interface VerifiedReceipt {
  name: string;
  note: string;
  cluster: bigint;
  logId: bigint;
  partition: number;
  offset: bigint;
  /** The commitment was not yet in the log at this time. */
  notBeforeUs: bigint | null;
  /** The commitment was in the log at this time. */
  notAfterUs: bigint;
}

interface Checkpoint extends Tree {
  cluster: bigint;
  logId: bigint;
  partition: number;
  endOffset: bigint;
  timeUs: bigint;
}

export async function digest(content: Content): Promise<{ blake3: string; length: number }> {
  const hasher = blake3.create();
  let length = 0;
  for await (const chunk of content instanceof Uint8Array ? [content] : content) {
    hasher.update(chunk);
    length += chunk.length;
  }
  return { blake3: bytesToHex(hasher.digest()), length };
}

/** Verifies a receipt without a server, or throws `unverified`. `key` is the hex output of `pyralog key`. */
export async function verifyReceipt(receipt: string, content: Content, key: string): Promise<VerifiedReceipt> {
  const hashed = await digest(content);
  try {
    return verify(receipt, hashed, hexToBytes(key));
  } catch (cause) {
    // Malformed JSON or hex, and reads beyond the end of a field, arrive here.
    throw cause instanceof PyralogError
      ? cause
      : new PyralogError("unverified", `invalid receipt or key: ${String(cause)}`, { cause });
  }
}

function verify(text: string, content: { blake3: string; length: number }, key: Uint8Array): VerifiedReceipt {
  check(text.length <= RECEIPT_LENGTH_MAX, "it exceeds 1 MiB");
  const receipt = fields(JSON.parse(text), FIELDS);
  const { name, note } = receipt;
  check(
    receipt.format === "pyralog receipt 1" && typeof name === "string" && typeof note === "string",
    "unknown format",
  );
  // JSON.parse keeps the last of two equal names, and reads 5.0 as 5. Without strings, each colon is one field.
  const outline = text.replace(/"[^"\\]*(?:\\.[^"\\]*)*"/g, "");
  const count = Object.keys(receipt).length + Object.keys(receipt.before ?? {}).length;
  check(outline.split(":").length - 1 === count, "a field is repeated or has the wrong type");
  check(!/-|\d[.eE]/.test(outline), "the length is not an unsigned integer");
  check(isWellFormed(name) && isWellFormed(note), "the name or note is not valid Unicode");
  const [hash, salt] = [hex(receipt.blake3), hex(receipt.salt)];
  check(bytesToHex(hash) === content.blake3 && receipt.length === content.length, "it is for other content");
  check(salt.length === 32, "the salt has the wrong length");
  const texts = [name, note].map(utf8ToBytes).flatMap((bytes) => [numberToBytesLE(bytes.length, 8), bytes]);
  const commitment = deriveKey(
    "pyralog 2026 notary commitment",
    salt,
    hash,
    numberToBytesLE(content.length, 8),
    ...texts,
  );

  const checkpoint = verifyCheckpoint(hex(receipt.checkpoint), key);
  const offset = verifyRecord(hex(receipt.record_proof), concatBytes(utf8ToBytes("PYNOT001"), commitment), checkpoint);
  const { cluster, logId, partition, timeUs } = checkpoint;
  let notBeforeUs = null;
  if (receipt.before != null) {
    const before = fields(receipt.before, ["checkpoint", "consistency"]);
    const earlier = verifyCheckpoint(hex(before.checkpoint), key);
    check(
      earlier.cluster === cluster && earlier.logId === logId && earlier.partition === partition,
      "it mixes partitions",
    );
    check(earlier.timeUs < timeUs && earlier.endOffset <= offset, "the earlier checkpoint does not precede the record");
    verifyConsistency(earlier, checkpoint, hex(before.consistency));
    notBeforeUs = earlier.timeUs;
  }
  return { name, note, cluster, logId, partition, offset, notBeforeUs, notAfterUs: timeUs };
}

function verifyCheckpoint(bytes: Uint8Array, key: Uint8Array): Checkpoint {
  check(bytes.length === 224 && hasMagic(bytes, "PYSCP001"), "malformed checkpoint");
  check(equalBytes(bytes.subarray(128, 160), key), "it is signed by another key");
  check(
    ed25519.verify(bytes.subarray(160), bytes.subarray(0, 128), key, { zip215: false }),
    "the signature is invalid",
  );
  const data = view(bytes);
  const [cluster, logId, size, endOffset] = [8, 16, 40, 48].map((position) => data.getBigUint64(position, true));
  check(size <= endOffset && (size > 0n || endOffset === 0n), "the tree has an impossible size");
  const root = node(bytes.subarray(56, 88), endOffset);
  return {
    cluster,
    logId,
    partition: data.getUint32(24, true),
    size,
    endOffset,
    root,
    timeUs: data.getBigInt64(88, true),
  };
}

/** Checks that the tree has a record with this value, and returns its offset. */
function verifyRecord(proof: Uint8Array, value: Uint8Array, tree: Tree): bigint {
  const u32 = (bytes: Uint8Array, position: number) => view(bytes).getUint32(position, true);
  const offset = view(proof).getBigUint64(8, true);
  const slice = proof.subarray(24 + u32(proof, 16));
  const batch = slice.subarray(16);
  const body = batch.subarray(128);
  check(hasMagic(proof, "PYRPF001") && slice.length === u32(proof, 20), "malformed record proof");
  const isWhole = [batch.length, 1, 0, 1].every((expected, index) => u32(slice, 4 * index) === expected);
  check(isWhole && batch.length <= 1024, "the proof does not hold one whole batch");
  const isPlain = u32(batch, 80) === 1 && batch[69] === 0 && batch[70] === 0 && u32(batch, 124) === 0;
  check(
    isPlain && view(batch).getBigUint64(8, true) === offset && u32(batch, 72) === body.length,
    "unexpected batch header",
  );
  check(u32(body, 0) === 26 && view(body).getUint16(20, true) === 3, "unexpected batch columns");
  check(
    equalBytes(body.subarray(u32(body, 4), u32(body, 4) + u32(body, 8)), value),
    "the record holds another commitment",
  );
  verifyInclusion(tree, offset, batch, proof.subarray(24, 24 + u32(proof, 16)));
  return offset;
}

function fields(value: unknown, known: string[]): Record<string, unknown> {
  check(
    typeof value === "object" && value && Object.keys(value).every((name) => known.includes(name)),
    "unknown fields",
  );
  return value as Record<string, unknown>;
}

function hex(value: unknown): Uint8Array {
  check(typeof value === "string", "a field is missing");
  return hexToBytes(value);
}

function hasMagic(bytes: Uint8Array, magic: string): boolean {
  return equalBytes(bytes.subarray(0, magic.length), utf8ToBytes(magic));
}
