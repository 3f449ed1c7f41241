// Converts records between their public form and JSON-RPC.
import { fromBase64, toBase64 } from "#platform";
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

export interface EncodedRecord {
  key: string | null;
  value: string | null;
  headers?: object[];
  partition?: number;
}

export interface WireRecord {
  partition: number;
  offset: string;
  id: string | null;
  timeUs: string;
  key: string | null;
  value: string | null;
  headers: { name: string; value: string | null }[];
}

/** Checks the types too, because JavaScript callers have no compiler that does. */
export function encodeRecord(record: NewRecord): EncodedRecord {
  const { key, value, headers, partition } = Object(record) as Record<keyof NewRecord, unknown>;
  check(value !== undefined, "a record must be an object with a value, which is null for a tombstone");
  const keyBytes = toBytes(key ?? null, "the key");
  check((keyBytes?.length ?? 0) <= KEY_BYTES_MAX, "the key exceeds 64 KiB");
  check(
    partition == null || (typeof partition === "number" && Number.isInteger(partition) && partition >= 0),
    "the partition must be an integer of at least 0",
  );
  return {
    key: encode(keyBytes),
    value: encode(toBytes(value, "the value")),
    headers: headers == null ? undefined : encodeHeaders(headers),
    partition: partition ?? undefined,
  };
}

/** Returns whether UTF-8 can represent the text. `TextEncoder` silently replaces half of a surrogate pair. */
export function isWellFormed(text: string): boolean {
  return !/\p{Surrogate}/u.test(text);
}

export function decodeRecord(record: WireRecord): StoredRecord {
  const decode = (text: string | null) => (text === null ? null : fromBase64(text));
  return {
    partition: record.partition,
    offset: BigInt(record.offset),
    id: record.id === null ? null : BigInt(record.id),
    timeUs: BigInt(record.timeUs),
    key: decode(record.key),
    value: decode(record.value),
    headers: record.headers.map(({ name, value }) => ({ name, value: decode(value) })),
  };
}

function encodeHeaders(headers: unknown): object[] {
  check(Array.isArray(headers) && headers.length <= HEADERS_MAX, "the headers must be an array of at most 64");
  let bytes = 0;
  return Array.from(headers, (header) => {
    const { name, value } = Object(header) as Record<keyof Header, unknown>;
    check(typeof name === "string", "a header name must be a string");
    const valueBytes = toBytes(value, "a header value");
    bytes += (toBytes(name, "a header name")?.length ?? 0) + (valueBytes?.length ?? 0);
    check(bytes <= HEADER_BYTES_MAX, "the headers exceed 256 KiB");
    return { name, value: encode(valueBytes) };
  });
}

function toBytes(data: unknown, subject: string): Uint8Array | null {
  // `instanceof` would reject a Buffer from another realm, as in Jest.
  if (data === null || Object.prototype.toString.call(data) === "[object Uint8Array]") return data as Uint8Array | null;
  check(typeof data === "string", `${subject} must be a string, a Uint8Array or null`);
  check(isWellFormed(data), `${subject} contains half of a surrogate pair`);
  return new TextEncoder().encode(data);
}

function encode(bytes: Uint8Array | null): string | null {
  return bytes && toBase64(bytes);
}

function check(condition: boolean, problem: string): asserts condition {
  if (!condition) throw new PyralogError("invalid", problem);
}
