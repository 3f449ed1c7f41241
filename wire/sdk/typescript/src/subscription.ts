// Follows a log, and resumes at the same positions after a failover.
import { Reader } from "./binary.js";
import { hasKind } from "./error.js";
import { decodeLocation, decodeRecord, type StoredRecord } from "./record.js";
import { CREDIT, type Stream } from "./stream.js";
import { BACKOFF_MS_MIN, type Transport } from "./transport.js";
import { sleep } from "./wait.js";

/** The start of a subscription. */
export interface SubscribeOptions {
  /** The default is `latest`. A list has the next offset of each partition, as a bigint or a decimal string. */
  from?: "earliest" | "latest" | Date | readonly (bigint | string)[];
  /** Fails with `notFound` unless the log still has this id. Pass it together with saved positions. */
  logId?: string;
  /** Ends the subscription with the signal's reason. */
  signal?: AbortSignal;
}

interface Opened {
  stream: Stream<Uint8Array>;
  logId: string;
  positions: string[];
}

/** The records of a log, in order within each partition. Leaving a `for await` loop closes the subscription. */
export class Subscription implements AsyncIterable<StoredRecord> {
  /** Distinguishes the log from an earlier or later one of the same name. */
  readonly logId: string;
  readonly #positions: bigint[];
  readonly #records = this.#read();
  #stream: Opened["stream"];
  #isClosed = false;

  private constructor(
    private readonly transport: Transport,
    private readonly log: string,
    opened: Opened,
    private readonly signal?: AbortSignal,
  ) {
    this.logId = opened.logId;
    this.#positions = opened.positions.map(BigInt);
    this.#stream = opened.stream;
  }

  /** @internal */
  static async open(transport: Transport, log: string, options: SubscribeOptions): Promise<Subscription> {
    return new Subscription(transport, log, await subscribe(transport, log, options), options.signal);
  }

  /** The next offset of each partition, after the records that were returned so far. */
  get positions(): bigint[] {
    return [...this.#positions];
  }

  [Symbol.asyncIterator](): AsyncIterator<StoredRecord, void> {
    return this.#records;
  }

  /** Stops the subscription, and ends a loop that waits for it. */
  close(): void {
    this.#isClosed = true;
    this.#stream.cancel();
  }

  async *#read(): AsyncGenerator<StoredRecord, void> {
    try {
      for (let bytes; (bytes = await this.#nextBatch());) {
        const block = new Reader(bytes);
        const next = decodeLocation(block);
        while (this.#positions.length <= next.partition) this.#positions.push(0n);
        while (block.remaining > 0) {
          const record = decodeRecord(next.partition, block);
          this.signal?.throwIfAborted();
          if (this.#isClosed) return;
          this.#positions[next.partition] = record.offset + 1n;
          yield record;
        }
        this.#positions[next.partition] = next.offset;
      }
    } catch (error) {
      if (!this.#isClosed) throw error;
    } finally {
      this.close();
    }
  }

  async #nextBatch(): ReturnType<Opened["stream"]["next"]> {
    while (!this.#isClosed) {
      try {
        return await this.#stream.next(this.signal);
      } catch (error) {
        if (!hasKind(error, "unavailable")) throw error;
      }
      await sleep(BACKOFF_MS_MIN, this.signal);
      const options = { from: this.#positions, logId: this.logId, signal: this.signal };
      this.#stream = (await subscribe(this.transport, this.log, options)).stream;
    }
    return undefined;
  }
}

function subscribe(transport: Transport, log: string, options: SubscribeOptions): Promise<Opened> {
  const { from: start = "latest", logId, signal } = options;
  const from =
    typeof start === "string" ? start : start instanceof Date ? `time:${start.toISOString()}` : start.map(String);
  const params = { log, from, logId, credit: CREDIT };
  return transport.call({ method: "log.subscribe", params, attachment: new Uint8Array(), signal });
}
