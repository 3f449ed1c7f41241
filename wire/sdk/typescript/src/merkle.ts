// Verifies inclusion and consistency proofs. A node is a hash of 32 bytes followed by its record count.
import { equalBytes, numberToBytesLE } from "@noble/curves/utils.js";
import { blake3 } from "@noble/hashes/blake3.js";
import { concatBytes, utf8ToBytes } from "@noble/hashes/utils.js";
import { PyralogError } from "./error.js";

const NODE_BYTES = 40;
const NODE_CONTEXT = "pyralog 2026 merkle node";
/** The height of a tree with the largest possible number of leaves. */
const STEPS_MAX = 63;

export interface Tree {
  /** The number of leaves. */
  size: bigint;
  root: Uint8Array;
}

export function check(condition: unknown, problem: string): asserts condition {
  if (!condition) throw new PyralogError("unverified", `invalid receipt: ${problem}`);
}

export function view(bytes: Uint8Array): DataView {
  return new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
}

export function deriveKey(context: string, ...parts: Uint8Array[]): Uint8Array {
  return blake3(concatBytes(...parts), { context: utf8ToBytes(context) });
}

export function node(hash: Uint8Array, records: bigint): Uint8Array {
  return concatBytes(hash, numberToBytesLE(records, 8));
}

/** Checks that a batch of one record is in the tree at `offset`. */
export function verifyInclusion(tree: Tree, offset: bigint, batch: Uint8Array, proof: Uint8Array): void {
  const steps = decodeNodes(proof);
  const climb = (size: bigint, records: bigint, index: bigint): Uint8Array => {
    if (size === 1n) {
      check(records === 1n && index === 0n, "the batch is at another offset");
      return node(deriveKey("pyralog 2026 merkle leaf", node(blake3(batch), 1n)), 1n);
    }
    const step = steps.shift();
    check(step, "the inclusion proof is too short");
    const [leftSize, left, sibling] = [split(size), recordsOf(step), step.subarray(0, 32)];
    check(left >= leftSize && records - left >= size - leftSize, "a subtree has too few records");
    return index < left
      ? join(climb(leftSize, left, index), node(sibling, records - left))
      : join(step, climb(size - leftSize, records - left, index - left));
  };
  check(offset < recordsOf(tree.root), "the checkpoint does not cover the record");
  const root = climb(tree.size, recordsOf(tree.root), offset);
  check(steps.length === 0 && equalBytes(root, tree.root), "the record is not in the signed tree");
}

/** Checks that `earlier` is a prefix of `later`, as in RFC 9162, section 2.1.4. */
export function verifyConsistency(earlier: Tree, later: Tree, proof: Uint8Array): void {
  const nodes = decodeNodes(proof);
  const pop = () => {
    const last = nodes.pop();
    check(last, "the consistency proof is too short");
    return last;
  };
  const rebuild = (prefix: bigint, size: bigint, isWhole: boolean): [Uint8Array, Uint8Array] => {
    if (prefix === size) {
      const shared = isWhole ? earlier.root : pop();
      return [shared, shared];
    }
    const [leftSize, sibling] = [split(size), pop()];
    if (prefix <= leftSize) {
      const [old, left] = rebuild(prefix, leftSize, isWhole);
      return [old, join(left, sibling)];
    }
    const [old, right] = rebuild(prefix - leftSize, size - leftSize, false);
    return [join(sibling, old), join(sibling, right)];
  };
  check(earlier.size <= later.size, "the earlier tree is larger");
  const [old, whole] =
    earlier.size === 0n ? [node(deriveKey(NODE_CONTEXT), 0n), later.root] : rebuild(earlier.size, later.size, true);
  const isPrefix = nodes.length === 0 && equalBytes(old, earlier.root) && equalBytes(whole, later.root);
  check(isPrefix, "the checkpoint does not extend the earlier checkpoint");
}

function decodeNodes(proof: Uint8Array): Uint8Array[] {
  check(proof[0] <= STEPS_MAX && proof.length === 1 + proof[0] * NODE_BYTES, "a proof has the wrong length");
  return Array.from({ length: proof[0] }, (_, index) => proof.subarray(1 + index * NODE_BYTES).subarray(0, NODE_BYTES));
}

function recordsOf(bytes: Uint8Array): bigint {
  return view(bytes).getBigUint64(32, true);
}

/** An overflow of the sum is harmless, because the hash covers both counts. */
function join(left: Uint8Array, right: Uint8Array): Uint8Array {
  return node(deriveKey(NODE_CONTEXT, left, right), BigInt.asUintN(64, recordsOf(left) + recordsOf(right)));
}

/** Returns the largest power of two below `size`. */
function split(size: bigint): bigint {
  return 1n << BigInt((size - 1n).toString(2).length - 1);
}
