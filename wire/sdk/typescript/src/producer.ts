// Batches records, and sends them in a producer session that makes retries safe.
import { NONE, sizeOf, Writer, type Reader } from "./binary.js";
import { SEND_BYTES_MAX } from "./connection.js";
import { PyralogError } from "./error.js";
import { decodeLocation, encodeRecord, type Location, type NewRecord } from "./record.js";
import type { Transport } from "./transport.js";

/** The encoded records of one request. The rest of the server's limit is for the other parameters. */
const BATCH_BYTES_MAX = SEND_BYTES_MAX - 4096;
/** The server's limit for one request. */
const BATCH_RECORDS_MAX = 65_536;
/** The encoded records that await a response: eight full requests. */
const BUFFER_BYTES_MAX = 32 << 20;

/** The records of one request. */
interface Batch {
  encoded: Writer;
  waiting: { resolve(location: Location): void; reject(error: unknown): void }[];
  /** Whether it takes no more records. */
  isAlone: boolean;
}

interface SendResult {
  attachment: Reader;
  partitions: number;
}

function hasRoom({ encoded, waiting, isAlone }: Batch, bytes: number): boolean {
  return !isAlone && waiting.length < BATCH_RECORDS_MAX && encoded.length + bytes <= BATCH_BYTES_MAX;
}

/** Appends records to one log, in order within each partition and without duplicates. */
export class Producer {
  readonly #session = (crypto.getRandomValues(new BigUint64Array(1))[0] >> 1n) | 1n;
  readonly #queue: Batch[] = [];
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
      const values = encodeRecord(record);
      const bytes = sizeOf(values);
      if (bytes > BATCH_BYTES_MAX) throw new PyralogError("invalid", "the record exceeds 4 MiB");
      if (this.#bufferedBytes + bytes > BUFFER_BYTES_MAX) {
        throw new PyralogError("unavailable", "the producer's buffer is full: await earlier records first");
      }
      this.#bufferedBytes += bytes;
      // The log may have gained this partition. If not, the server rejects the request, so the record travels alone.
      const isAlone = values[0] !== NONE && values[0] >= this.target.partitions;
      let batch = this.#queue.at(-1);
      if (!batch || isAlone || !hasRoom(batch, bytes)) {
        this.#queue.push((batch = { encoded: new Writer(), waiting: [], isAlone }));
      }
      batch.encoded.put(values);
      batch.waiting.push({ resolve, reject });
      // Starting in a microtask puts the records of one loop into one request.
      this.#sending ??= Promise.resolve().then(() => this.#drain());
    });
  }

  /** Resolves once no record is waiting. Only the promises from `send` report failures. */
  async flush(): Promise<void> {
    await this.#sending;
  }

  async #drain(): Promise<void> {
    for (let batch; (batch = this.#queue.shift());) {
      try {
        const { attachment, partitions } = await this.#sendBatch(batch.encoded.bytes);
        this.target.partitions = partitions;
        for (const pending of batch.waiting) pending.resolve(decodeLocation(attachment));
      } catch (error) {
        for (const pending of batch.waiting) pending.reject(error);
      }
      this.#bufferedBytes -= batch.encoded.length;
    }
    this.#sending = undefined;
  }

  async #sendBatch(attachment: Uint8Array): Promise<SendResult> {
    const params = { ...this.target, session: String(this.#session), sequence: String(this.#sequence++) };
    let attempts = 0;
    let isRejected = false as boolean;
    try {
      return await this.transport.withConnection(async (connection) => {
        attempts++;
        return connection.call<SendResult>({ method: "producer.send", params, attachment }).catch((error: unknown) => {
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
