// Converts records between their public form and binary messages.
import { NONE, type Field, type Reader } from "./binary.js";
import { PyralogError } from "./error.js";

/** The server's limits for one record. The server would reject the whole request, including other records. */
const KEY_BYTES_MAX = 64 << 10;
const HEADERS_MAX = 64;
const HEADER_BYTES_MAX = 256 << 10;

/** A record to produce. Strings are stored as UTF-8. */
export interface NewRecord {
  /** Records with the same key go to the same partition. */
  key?: Uint8Array | string | null;
  /** Null is a tombstone. A missing value is an error. */
  value: Uint8Array | string | null;
  headers?: { name: string; value: Uint8Array | string | null }[];
  /** Overrides the choice of the partition. */
  partition?: number;
}

/** The place of a record in its log. */
export interface Location {
  partition: number;
  offset: bigint;
}

/** A header of a stored record. Names can repeat. */
export interface Header {
  name: string;
  value: Uint8Array | null;
}

/** A record that was read from a log. */
export interface StoredRecord extends Location {
  /** The unique id, if the log assigns ids. */
  id: bigint | null;
  /** Microseconds since 1970. */
  timeUs: bigint;
  key: Uint8Array | null;
  value: Uint8Array | null;
  headers: Header[];
}

/** Returns the values to encode. Checks the types too, because JavaScript callers have no compiler that does. */
export function encodeRecord(record: NewRecord): [partition: number, ...rest: (number | Field)[]] {
  const { key, value, headers, partition } = Object(record) as Record<keyof NewRecord, unknown>;
  check(value !== undefined, "a record must be an object with a value, which is null for a tombstone");
  const keyBytes = toBytes(key ?? null, "the key");
  check((keyBytes?.length ?? 0) <= KEY_BYTES_MAX, "the key exceeds 64 KiB");
  check(
    partition == null ||
      (typeof partition === "number" && Number.isInteger(partition) && partition >= 0 && partition < NONE),
    "the partition must be an integer from 0 to 2^32 - 2",
  );
  const fields = headers == null ? [] : encodeHeaders(headers);
  return [partition ?? NONE, keyBytes, toBytes(value, "the value"), fields.length / 2, ...fields];
}

/** Returns whether UTF-8 can represent the text. `TextEncoder` silently replaces half of a surrogate pair. */
export function isWellFormed(text: string): boolean {
  return !/\p{Surrogate}/u.test(text);
}

export function decodeLocation(message: Reader): Location {
  return { partition: message.uint32(), offset: message.uint64() };
}

export function decodeRecord(partition: number, block: Reader): StoredRecord {
  const record: StoredRecord = {
    partition,
    offset: block.uint64(),
    id: block.uint64() || null,
    timeUs: block.int64(),
    key: block.field(),
    value: block.field(),
    headers: [],
  };
  for (let count = block.uint32(); count > 0; count--)
    record.headers.push({ name: block.text(), value: block.field() });
  return record;
}

function encodeHeaders(headers: unknown): Field[] {
  check(Array.isArray(headers) && headers.length <= HEADERS_MAX, "the headers must be an array of at most 64");
  let bytes = 0;
  return Array.from(headers).flatMap((header) => {
    const { name, value } = Object(header) as Record<keyof Header, unknown>;
    check(typeof name === "string", "a header name must be a string");
    const fields = [toBytes(name, "a header name"), toBytes(value, "a header value")];
    for (const field of fields) bytes += field?.length ?? 0;
    check(bytes <= HEADER_BYTES_MAX, "the headers exceed 256 KiB");
    return fields;
  });
}

function toBytes(data: unknown, subject: string): Uint8Array | null {
  // `instanceof` would reject a Buffer from another realm, as in Jest.
  if (data === null || Object.prototype.toString.call(data) === "[object Uint8Array]") return data as Uint8Array | null;
  check(typeof data === "string", `${subject} must be a string, a Uint8Array or null`);
  check(isWellFormed(data), `${subject} contains half of a surrogate pair`);
  return new TextEncoder().encode(data);
}

function check(condition: boolean, problem: string): asserts condition {
  if (!condition) throw new PyralogError("invalid", problem);
}
