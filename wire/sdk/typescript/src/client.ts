// Offers every operation of a Pyralog cluster through its query servers.
import type { RecordBatch, Table } from "apache-arrow";
import { Consumer } from "./consumer.js";
import { Producer } from "./producer.js";
import { collect, readBatches, startQuery, type QueryOptions } from "./query.js";
import { digest, type Content } from "./receipt.js";
import { Subscription, type SubscribeOptions } from "./subscription.js";
import { Transaction } from "./transaction.js";
import { Transport, type ClientOptions } from "./transport.js";

/** The options of every call. */
export interface CallOptions {
  /** Stops waiting, and throws the signal's reason. A change may still take effect. */
  signal?: AbortSignal;
}

/** The variables and the context of a GraphQL operation. */
export interface GraphQLOptions extends CallOptions {
  variables?: Record<string, unknown>;
  operationName?: string;
  database?: string;
  /** Rejects a mutation, so that the client can retry after a lost connection. */
  readOnly?: boolean;
}

/** A GraphQL response, which can have both data and errors. */
export interface GraphQLResponse {
  data?: unknown;
  errors?: { message: string; path?: (string | number)[]; extensions?: Record<string, unknown> }[];
}

/** The description of notarized content, which the receipt also proves. */
export interface NotarizeOptions extends CallOptions {
  name?: string;
  note?: string;
  /** The signed log for the commitment. The default is `notary`. */
  log?: string;
}

/** A connection to one of several query servers, which fails over to the others. Calls can overlap. */
export class Client {
  private constructor(private readonly transport: Transport) {}

  /** Tries each address once, in order. An address has the form `ws://HOST:PORT/rpc`, or `wss:` for TLS. */
  static async connect(urls: string | readonly string[], options: ClientOptions & CallOptions = {}): Promise<Client> {
    const transport = new Transport([urls].flat(), options);
    try {
      await transport.connect(options.signal);
    } catch (error) {
      transport.close();
      throw error;
    }
    return new Client(transport);
  }

  /** Fails the calls in progress, rolls back transactions, and leaves groups without a commit. */
  close(): void {
    this.transport.close();
  }

  /** Creates a log, or fails with `exists`. */
  async createLog(log: string, { partitions, signal }: { partitions?: number } & CallOptions = {}): Promise<void> {
    await this.transport.call({ method: "log.create", params: { log, partitions }, lost: "unknownOutcome", signal });
  }

  /** Returns a producer for an existing log. Reuse it, because each producer is a session on the server. */
  async producer(log: string, { signal }: CallOptions = {}): Promise<Producer> {
    const request = { method: "log.describe", params: { log }, signal };
    const { logId, partitions } = await this.transport.call<{ logId: string; partitions: number }>(request);
    return new Producer(this.transport, { log, logId, partitions });
  }

  /** Follows a log. The start is fixed when the promise resolves. */
  subscribe(log: string, options: SubscribeOptions = {}): Promise<Subscription> {
    return Subscription.open(this.transport, log, options);
  }

  /** Joins a consumer group. `from` applies to a group without committed offsets, and defaults to `earliest`. */
  async consumer(
    group: string,
    log: string,
    options: { from?: "earliest" | "latest" } & CallOptions = {},
  ): Promise<Consumer> {
    const consumer = new Consumer(this.transport, { group, log, from: options.from });
    await consumer.join(options.signal);
    return consumer;
  }

  /** Runs a statement, and returns its whole result of at most 1 GiB. A change returns the column `count`. */
  query(text: string, options: QueryOptions = {}): Promise<Table> {
    return collect(this.batches(text, options));
  }

  /** Runs a statement, and yields a result of any size. The result is complete only if the loop ends without an error. */
  async *batches(text: string, options: QueryOptions = {}): AsyncGenerator<RecordBatch, void> {
    const stream = await this.transport.withConnection((open) => startQuery(open, text, options), options.signal);
    yield* readBatches(stream, options);
  }

  /** Runs a GraphQL query or mutation. */
  graphql(
    query: string,
    { variables, operationName, database, readOnly, signal }: GraphQLOptions = {},
  ): Promise<GraphQLResponse> {
    const params = { query, variables, operationName, database, readOnly };
    return this.transport.call({
      method: "graphql.execute",
      params,
      lost: readOnly ? "unavailable" : "unknownOutcome",
      signal,
    });
  }

  /** Begins a transaction, which the caller must commit or roll back. */
  begin(database: string, { signal }: CallOptions = {}): Promise<Transaction> {
    return this.transport.withConnection(async (connection) => {
      const request = { method: "transaction.begin", params: { database }, signal };
      return new Transaction(connection, (await connection.call<{ transactionId: string }>(request)).transactionId);
    }, signal);
  }

  /** Runs `body` in a transaction and commits. After a conflict, it runs `body` again in a new transaction. */
  transaction<T>(
    database: string,
    body: (transaction: Transaction) => Promise<T>,
    { signal }: CallOptions = {},
  ): Promise<T> {
    const attempt = async () => {
      const transaction = await this.begin(database, { signal });
      try {
        const result = await body(transaction);
        signal?.throwIfAborted();
        await transaction.commit();
        return result;
      } finally {
        await transaction.rollback();
      }
    };
    return this.transport.retry(attempt, signal, "conflict");
  }

  /** Returns 1 to 10,000 unique ids. */
  async ids(count: number, { signal }: CallOptions = {}): Promise<bigint[]> {
    return (await this.transport.call<{ ids: string[] }>({ method: "ids.next", params: { count }, signal })).ids.map(
      BigInt,
    );
  }

  /** Creates a counter that starts at 1, unless it exists. */
  async createCounter(counter: string, { signal }: CallOptions = {}): Promise<void> {
    await this.transport.call({ method: "counter.create", params: { counter }, signal });
  }

  /** Takes `count` consecutive numbers from a counter, and returns the first. */
  async take(counter: string, count: number, { signal }: CallOptions = {}): Promise<bigint> {
    const request = { method: "counter.take", params: { counter, count }, lost: "unknownOutcome", signal } as const;
    return BigInt((await this.transport.call<{ first: string }>(request)).first);
  }

  /** Records the hash of some content in a signed log, and returns the text of the receipt. */
  async notarize(content: Content, { name, note, log, signal }: NotarizeOptions = {}): Promise<string> {
    const { blake3, length } = await digest(content);
    const params = { blake3, length: String(length), name, note, log };
    return (await this.transport.call<{ receipt: string }>({ method: "notarize", params, signal })).receipt;
  }
}
