// Encodes and decodes the fields of binary messages.
import { PyralogError } from "./error.js";

/** The length of a null field, and the partition of a record that names none. */
export const NONE = 2 ** 32 - 1;

export type Field = Uint8Array | null;

/** Returns the size of 32-bit integers and fields. */
export function sizeOf(values: readonly (number | Field)[]): number {
  let size = 4 * values.length;
  for (const value of values) if (typeof value === "object") size += value?.length ?? 0;
  return size;
}

/** Encodes 32-bit integers and fields at the end of a buffer that grows. */
export class Writer {
  length = 0;
  #bytes = new Uint8Array(0);
  #view = new DataView(this.#bytes.buffer);

  /** The bytes so far. */
  get bytes(): Uint8Array<ArrayBuffer> {
    return this.#bytes.subarray(0, this.length);
  }

  put(values: readonly (number | Field)[]): this {
    this.#reserve(sizeOf(values));
    for (const value of values) {
      this.#view.setUint32(this.length, typeof value === "number" ? value : (value?.length ?? NONE), true);
      this.length += 4;
      if (value && typeof value === "object") this.append(value);
    }
    return this;
  }

  append(bytes: Uint8Array): this {
    this.#reserve(bytes.length);
    this.#bytes.set(bytes, this.length);
    this.length += bytes.length;
    return this;
  }

  #reserve(more: number): void {
    if (this.length + more <= this.#bytes.length) return;
    const larger = new Uint8Array(Math.max(this.length + more, 4 * this.length));
    larger.set(this.bytes);
    this.#bytes = larger;
    this.#view = new DataView(larger.buffer);
  }
}

/** Takes values from the front of a message. */
export class Reader {
  readonly #view: DataView;
  #position = 0;

  constructor(bytes: Uint8Array) {
    this.#view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
  }

  get remaining(): number {
    return this.#view.byteLength - this.#position;
  }

  uint32(): number {
    return this.#view.getUint32(this.#advance(4), true);
  }

  uint64(): bigint {
    return this.#view.getBigUint64(this.#advance(8), true);
  }

  int64(): bigint {
    return this.#view.getBigInt64(this.#advance(8), true);
  }

  /** Returns a view of the message. */
  bytes(length = this.remaining): Uint8Array {
    return new Uint8Array(this.#view.buffer, this.#view.byteOffset + this.#advance(length), length);
  }

  /** Returns a copy, which has a buffer of its own. */
  field(): Field {
    const length = this.uint32();
    return length === NONE ? null : this.bytes(length).slice();
  }

  text(): string {
    return UTF8.decode(this.bytes(this.uint32()));
  }

  #advance(length: number): number {
    if (length > this.remaining) throw new PyralogError("failed", "a binary message is incomplete");
    return (this.#position += length) - length;
  }
}

const UTF8 = new TextDecoder("utf-8", { ignoreBOM: true });
