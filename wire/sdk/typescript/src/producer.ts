// Batches records, and sends them in a producer session that makes retries safe.
import { SEND_BYTES_MAX } from "./connection.js";
import { PyralogError } from "./error.js";
import { encodeRecord, type EncodedRecord, type Location, type NewRecord } from "./record.js";
import type { Transport } from "./transport.js";

/** The encoded records of one request. The rest of the server's limit is for the other parameters. */
const BATCH_BYTES_MAX = SEND_BYTES_MAX - 4096;
/** The server's limit for one request. */
const BATCH_RECORDS_MAX = 65_536;
/** The encoded records that await a response: eight full requests. */
const BUFFER_BYTES_MAX = 32 << 20;

interface PendingRecord {
  record: EncodedRecord;
  bytes: number;
  resolve(location: Location): void;
  reject(error: unknown): void;
}

interface SendResult {
  locations: { partition: number; offset: string }[];
  partitions: number;
}

/** Appends records to one log, in order within each partition and without duplicates. */
export class Producer {
  readonly #session = (crypto.getRandomValues(new BigUint64Array(1))[0] >> 1n) | 1n;
  readonly #queue: PendingRecord[] = [];
  #sequence = 0;
  #bufferedBytes = 0;
  #sending?: Promise<void>;

  /** @internal */
  constructor(
    private readonly transport: Transport,
    private readonly target: { log: string; logId: string; partitions: number },
  ) {}

  /** Resolves once a write quorum has stored the record. Fails with `unavailable` if 32 MiB are already waiting. */
  send(record: NewRecord): Promise<Location> {
    return new Promise((resolve, reject) => {
      const encoded = encodeRecord(record);
      const bytes = new TextEncoder().encode(JSON.stringify(encoded)).length + 1;
      if (bytes > BATCH_BYTES_MAX) throw new PyralogError("invalid", "the record exceeds 4 MiB in Base64");
      if (this.#bufferedBytes + bytes > BUFFER_BYTES_MAX) {
        throw new PyralogError("unavailable", "the producer's buffer is full: await earlier records first");
      }
      this.#bufferedBytes += bytes;
      this.#queue.push({ record: encoded, bytes, resolve, reject });
      // Starting in a microtask puts the records of one loop into one request.
      this.#sending ??= Promise.resolve().then(() => this.#drain());
    });
  }

  /** Resolves once no record is waiting. Only the promises from `send` report failures. */
  async flush(): Promise<void> {
    await this.#sending;
  }

  async #drain(): Promise<void> {
    while (this.#queue.length > 0) {
      let count = 0;
      let bytes = 0;
      const available = Math.min(this.#queue.length, BATCH_RECORDS_MAX);
      while (count < available && bytes + this.#queue[count].bytes <= BATCH_BYTES_MAX) {
        // The log may have gained this partition. If not, the server rejects the request, so the record travels alone.
        const isAlone = (this.#queue[count].record.partition ?? 0) >= this.target.partitions;
        if (isAlone && count > 0) break;
        bytes += this.#queue[count++].bytes;
        if (isAlone) break;
      }
      const batch = this.#queue.splice(0, count);
      try {
        const { locations, partitions } = await this.#sendBatch(batch.map(({ record }) => record));
        this.target.partitions = partitions;
        batch.forEach((pending, index) => {
          pending.resolve({ partition: locations[index].partition, offset: BigInt(locations[index].offset) });
        });
      } catch (error) {
        for (const pending of batch) pending.reject(error);
      }
      this.#bufferedBytes -= bytes;
    }
    this.#sending = undefined;
  }

  async #sendBatch(records: object[]): Promise<SendResult> {
    const params = { ...this.target, session: String(this.#session), sequence: String(this.#sequence++), records };
    let attempts = 0;
    let isRejected = false as boolean;
    try {
      return await this.transport.withConnection(async (connection) => {
        attempts++;
        return connection.call<SendResult>({ method: "producer.send", params }).catch((error: unknown) => {
          isRejected = attempts === 1 && error instanceof PyralogError && error.kind !== "unavailable";
          throw error;
        });
      });
    } catch (cause) {
      if (attempts === 0 || isRejected) throw cause;
      throw new PyralogError("unknownOutcome", `the records may have been stored: ${String(cause)}`, { cause });
    }
  }
}
