// Converts records between their public form and JSON-RPC.
import { fromBase64, toBase64 } from "#platform";

/** A record to produce. Strings are stored as UTF-8. */
export interface NewRecord {
  /** Records with the same key go to the same partition. */
  key?: Uint8Array | string | null;
  /** Null is a tombstone. */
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

export interface WireRecord {
  partition: number;
  offset: string;
  id: string | null;
  timeUs: string;
  key: string | null;
  value: string | null;
  headers: { name: string; value: string | null }[];
}

export function encodeRecord({ key, value, headers, partition }: NewRecord): object {
  const encode = (data?: Uint8Array | string | null) =>
    data == null ? null : toBase64(typeof data === "string" ? new TextEncoder().encode(data) : data);
  const encoded = headers?.map((header) => ({ name: header.name, value: encode(header.value) }));
  return { key: encode(key), value: encode(value), headers: encoded, partition };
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
