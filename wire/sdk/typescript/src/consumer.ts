// Reads a log as a member of a consumer group.
import type { Reader } from "./binary.js";
import type { Connection } from "./connection.js";
import { hasKind, PyralogError } from "./error.js";
import { decodeLocation, decodeRecord, type StoredRecord } from "./record.js";
import type { Transport } from "./transport.js";

/** A member of a consumer group. Await each call before the next one. */
export class Consumer {
  /** The partitions that were assigned at the latest poll. */
  partitions: readonly number[] = [];
  #member?: { connection: Connection; memberId: string };
  #isClosed = false;

  /** @internal */
  constructor(
    private readonly transport: Transport,
    private readonly params: object,
  ) {}

  /** @internal */
  async join(signal?: AbortSignal): Promise<void> {
    this.#member = await this.transport.withConnection(async (connection) => {
      const request = { method: "group.join", params: this.params, signal };
      return { connection, memberId: (await connection.call<{ memberId: string }>(request)).memberId };
    }, signal);
    if (this.#isClosed) await this.close();
  }

  /**
   * Returns the next records of one partition, or none after `waitMs`. It declares all earlier records processed.
   * After `fenced`, uncommitted records are delivered again, and the next poll rejoins the group.
   * The signal does not interrupt a poll that was sent, because its records would be skipped.
   */
  async poll(options: { waitMs?: number; maxRecords?: number; signal?: AbortSignal } = {}): Promise<StoredRecord[]> {
    const { waitMs, maxRecords, signal } = options;
    signal?.throwIfAborted();
    if (this.#isClosed) throw new PyralogError("failed", "the consumer is closed");
    if (!this.#member) await this.join(signal);
    type Polled = { attachment?: Reader; assignment: { partition: number }[] };
    const { attachment, assignment } = await this.#call<Polled>("group.poll", { waitMs, maxRecords }, new Uint8Array());
    this.partitions = assignment.map(({ partition }) => partition);
    if (!attachment) return [];
    const records = [];
    const { partition } = decodeLocation(attachment);
    while (attachment.remaining > 0) records.push(decodeRecord(partition, attachment));
    return records;
  }

  /** Commits the offsets after all polled records. */
  async commit(): Promise<void> {
    await this.#call("group.commit", {});
  }

  /** Moves to an offset of an assigned partition, to repeat records or to continue after `outOfRange`. */
  async seek(partition: number, offset: bigint): Promise<void> {
    await this.#call("group.seek", { partition, offset: String(offset) });
  }

  /** Leaves the group without a commit. */
  async close(): Promise<void> {
    this.#isClosed = true;
    // If the request fails, the member ends with its connection.
    await this.#call("group.leave", {}).catch(() => undefined);
    this.#member = undefined;
  }

  async #call<T>(method: string, params: object, attachment?: Uint8Array): Promise<T> {
    if (!this.#member) throw new PyralogError("fenced", "the consumer is not a member of its group");
    const { connection, memberId } = this.#member;
    try {
      return await this.transport.retry(() =>
        connection.call<T>({ method, params: { memberId, ...params }, attachment, lost: "fenced" }),
      );
    } catch (error) {
      if (hasKind(error, "fenced")) {
        // After a timeout the member still exists, and must not commit records that never arrived.
        connection.notify("group.leave", { memberId });
        this.#member = undefined;
        this.partitions = [];
      }
      throw error;
    }
  }
}
