// Encodes statements, and decodes their Arrow results.
import { toBase64 } from "#platform";
import { RecordBatchReader, Table, type DataType, type Field, type RecordBatch } from "apache-arrow";
import { renameDuplicates, withDecimalStrings } from "./columns.js";
import type { Connection } from "./connection.js";
import { PyralogError } from "./error.js";
import { CREDIT, type Stream } from "./stream.js";

/** Bounds the memory of a result that is collected in one table. */
const TABLE_BYTES_MAX = 1 << 30;

/** The language of a statement. */
export type Language = "sql" | "prql" | "cypher" | "sparql" | "sparql-update" | "batuta";

/** A parameter of a statement. `json` passes a list or a map to Cypher. */
export type Value =
  null | boolean | string | number | bigint | Uint8Array | Date | { decimal: string } | { json: unknown };

/** The parameters and the context of a statement. */
export interface QueryOptions {
  /** The default is `sql`. */
  language?: Language;
  /** The values of `$1`, `$2` and so on, for SQL and PRQL. */
  args?: Value[];
  /** The named parameters, for Cypher. */
  params?: Record<string, Value>;
  /** The graph for Cypher, or the RDF store for SPARQL. */
  graph?: string;
  /** The database, outside a transaction. */
  database?: string;
  /** Rejects a statement that can write, so that the client can retry after a lost connection. */
  readOnly?: boolean;
  /** Cancels the statement. A change may still take effect. */
  signal?: AbortSignal;
  /** Receives the server's warnings at the end of the result. */
  onWarning?: (warning: string) => void;
}

/** Starts a statement, and waits for the start of its result so that an early error can be retried. */
export async function startQuery(
  connection: Connection,
  text: string,
  options: QueryOptions,
  transactionId?: string,
): Promise<Stream<Uint8Array>> {
  const { language, graph, database, readOnly, signal } = options;
  const args = options.args && Array.from(options.args, encodeValue);
  const named = options.params && Object.entries(options.params).map(([name, it]) => [name, encodeValue(it)] as const);
  const params = {
    text,
    language,
    args,
    params: named && Object.fromEntries(named),
    graph,
    database,
    readOnly,
    transactionId,
    credit: CREDIT,
  };
  const lost = transactionId !== undefined ? "conflict" : readOnly ? "unavailable" : "unknownOutcome";
  const { stream } = await connection.call<{ stream: Stream<Uint8Array> }>({
    method: "query.arrow",
    params,
    lost,
    signal,
  });
  try {
    await stream.ready(signal);
    return stream;
  } catch (error) {
    stream.cancel();
    throw error;
  }
}

/** Yields the batches of a result. An empty result has one batch without rows, which carries the schema. */
export async function* readBatches(
  stream: Stream<Uint8Array>,
  { signal, onWarning }: QueryOptions,
): AsyncGenerator<RecordBatch, void> {
  let failure: { error: unknown } | undefined;
  // Arrow can swallow an error from its source, and would then present a truncated result as complete.
  async function* chunks(first: Uint8Array): AsyncGenerator<Uint8Array, void> {
    try {
      for (let chunk: Uint8Array | undefined = first; chunk; chunk = await stream.next(signal)) yield chunk;
    } catch (error) {
      failure = { error };
    }
  }
  try {
    const first = await stream.next(signal);
    const reader = first && (await (await RecordBatchReader.from(chunks(first))).open());
    if (reader) renameDuplicates(reader.schema.fields as Field<DataType>[]);
    for await (const batch of reader ?? []) {
      if (failure) break; // The batch may lack some of its bytes.
      yield withDecimalStrings(batch);
    }
    // Arrow stops at its own end marker, but only the end of the stream confirms the result.
    while (!failure && (await stream.next(signal)));
  } catch (error) {
    failure ??= { error };
  } finally {
    stream.cancel();
  }
  if (failure) throw failure.error;
  for (const warning of stream.warnings) onWarning?.(warning);
}

export async function collect(source: AsyncIterable<RecordBatch>): Promise<Table> {
  const batches: RecordBatch[] = [];
  let bytes = 0;
  for await (const batch of source) {
    bytes += batch.data.byteLength;
    if (bytes > TABLE_BYTES_MAX) throw new PyralogError("failed", "the result exceeds 1 GiB: read it with batches()");
    batches.push(batch);
  }
  return new Table(batches);
}

function encodeValue(value: Value | undefined): unknown {
  if (Array.isArray(value)) {
    throw new PyralogError("invalid", "an SQL parameter cannot be a list. For Cypher, pass { json: list }");
  }
  if (value === undefined || typeof value === "function" || typeof value === "symbol") {
    throw new PyralogError("invalid", `a parameter cannot be of type ${typeof value}`);
  }
  if (value instanceof Date && Number.isNaN(value.getTime())) throw new PyralogError("invalid", "a Date is invalid");
  if (typeof value === "bigint") return { int: String(value) };
  if (typeof value === "number" && !Number.isFinite(value)) return { float: String(value) };
  if (value instanceof Uint8Array) return { bytes: toBase64(value) };
  if (value instanceof Date) return { timestamp: String(BigInt(value.getTime()) * 1000n) };
  return value;
}
