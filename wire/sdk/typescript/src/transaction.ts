// Runs statements in a transaction, which belongs to one connection.
import type { RecordBatch, Table } from "apache-arrow";
import type { Connection } from "./connection.js";
import { PyralogError } from "./error.js";
import { collect, readBatches, startQuery, type QueryOptions } from "./query.js";

/** A serializable transaction. Finish each statement before the next one. */
export class Transaction {
  #hasEnded = false;

  /** @internal */
  constructor(
    private readonly connection: Connection,
    private readonly transactionId: string,
  ) {}

  /** Runs a statement, and returns its whole result. */
  query(text: string, options: QueryOptions = {}): Promise<Table> {
    return collect(this.batches(text, options));
  }

  /** Runs a statement, and yields its result. Leaving the loop early can fail the transaction. */
  async *batches(text: string, options: QueryOptions = {}): AsyncGenerator<RecordBatch, void> {
    this.#checkOpen();
    yield* readBatches(await startQuery(this.connection, text, options, this.transactionId), options);
  }

  /** Ends the transaction. After any error other than `unknownOutcome`, nothing is committed. */
  async commit(): Promise<void> {
    this.#checkOpen();
    this.#hasEnded = true;
    if (this.connection.failure) throw new PyralogError("conflict", this.connection.failure);
    const params = { transactionId: this.transactionId };
    await this.connection.call({ method: "transaction.commit", params, lost: "unknownOutcome" });
  }

  /** Discards the changes, unless the transaction has already ended. */
  async rollback(): Promise<void> {
    if (this.#hasEnded) return;
    this.#hasEnded = true;
    const params = { transactionId: this.transactionId };
    // If the request fails, the transaction ends with its connection.
    await this.connection.call({ method: "transaction.rollback", params }).catch(() => undefined);
  }

  #checkOpen(): void {
    if (this.#hasEnded) throw new PyralogError("invalid", "the transaction has ended");
  }
}
