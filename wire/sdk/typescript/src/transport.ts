// Keeps a connection to one of several query servers, and retries requests.
import { toBase64 } from "#platform";
import { Connection, type ConnectionSettings, type Request } from "./connection.js";
import { hasKind, PyralogError, type ErrorKind } from "./error.js";
import { abortable, sleep } from "./wait.js";

/** The backoff doubles between these delays, which are short compared with a leader failover. */
export const BACKOFF_MS_MIN = 50;
const BACKOFF_MS_MAX = 1000;

/** The login, TLS and timeout settings of a client. */
export interface ClientOptions {
  user?: string;
  password?: string;
  /** A token, which replaces the user and the password. */
  token?: string;
  /** The certificate authority for `wss:` in PEM format. The default is the system's authorities. */
  ca?: string;
  /** Limits the wait for one response, and the time in which retries start. The default is 60,000. */
  timeoutMs?: number;
  /** A server that responds to no ping for this time counts as failed. The default is 15,000. */
  heartbeatTimeoutMs?: number;
}

export class Transport {
  readonly settings: ConnectionSettings;
  #connection?: Connection;
  #connecting?: Promise<Connection>;
  #nextUrl = 0;
  #isClosed = false;

  constructor(
    private readonly urls: string[],
    options: ClientOptions,
  ) {
    const { user, password = "", token, ca, timeoutMs = 60_000, heartbeatTimeoutMs = 15_000 } = options;
    if (urls.length === 0 || !urls.every((url) => /^wss?:\/\/[^@#]+$/.test(url) && URL.canParse(url))) {
      throw new PyralogError("invalid", "expected addresses of the form ws://HOST:PORT/rpc or wss://HOST:PORT/rpc");
    }
    // A timer with a longer delay fires immediately.
    if (![timeoutMs, heartbeatTimeoutMs].every((ms) => ms > 0 && ms < 2 ** 31)) {
      throw new PyralogError("invalid", "a timeout must be above 0 and below 2^31 ms");
    }
    const basic = user === undefined ? undefined : `Basic ${toBase64(new TextEncoder().encode(`${user}:${password}`))}`;
    this.settings = {
      authorization: token === undefined ? basic : `Bearer ${token}`,
      ca,
      timeoutMs,
      heartbeatTimeoutMs,
    };
  }

  /** Returns the open connection, or tries each address once. */
  async connect(signal?: AbortSignal): Promise<Connection> {
    if (!this.#connecting && this.#connection && !this.#connection.failure) return this.#connection;
    this.#connecting ??= this.#failOver().finally(() => (this.#connecting = undefined));
    return abortable(this.#connecting, signal);
  }

  /** Sends a request to any query server, and retries while that is safe. */
  call<T>(request: Request): Promise<T> {
    return this.withConnection((connection) => connection.call<T>(request), request.signal);
  }

  /** Runs `attempt` with any query server, and retries while that is safe. */
  withConnection<T>(attempt: (connection: Connection) => Promise<T>, signal?: AbortSignal): Promise<T> {
    let used: { connection: Connection; since: number } | undefined;
    return this.retry(async () => {
      const connection = await this.connect(signal);
      if (used?.connection !== connection) used = { connection, since: performance.now() };
      try {
        return await attempt(connection);
      } catch (error) {
        // A query server that is cut off from the cluster still responds to pings.
        const isStuck = hasKind(error, "unavailable") && performance.now() - used.since > this.settings.timeoutMs / 2;
        if (isStuck && this.urls.length > 1) connection.close("the server stays unavailable");
        throw error;
      }
    }, signal);
  }

  /** Repeats `attempt` with a backoff while it fails with `kind`, until the timeout has passed since the first failure. */
  async retry<T>(attempt: () => Promise<T>, signal?: AbortSignal, kind: ErrorKind = "unavailable"): Promise<T> {
    let deadline: number | undefined;
    for (let backoff = BACKOFF_MS_MIN; ; backoff = Math.min(2 * backoff, BACKOFF_MS_MAX)) {
      try {
        return await attempt();
      } catch (error) {
        deadline ??= performance.now() + this.settings.timeoutMs;
        if (!hasKind(error, kind) || performance.now() >= deadline) throw error;
      }
      await sleep(backoff * (0.5 + Math.random()), signal);
    }
  }

  close(): void {
    this.#isClosed = true;
    this.#connection?.close("the client is closed");
  }

  async #failOver(): Promise<Connection> {
    const failures: string[] = [];
    while (failures.length < this.urls.length) {
      if (this.#isClosed) throw new PyralogError("failed", "the client is closed");
      const url = this.urls[this.#nextUrl++ % this.urls.length];
      const connection = new Connection(url, this.settings);
      this.#connection = connection;
      try {
        await connection.opened;
        return connection;
      } catch (error) {
        if (!hasKind(error, "unavailable")) throw error;
        failures.push(error.message + (url.includes("/rpc") ? "" : " (the address lacks the path /rpc)"));
      }
    }
    throw new PyralogError("unavailable", `cannot connect to a query server: ${failures.join("; ")}`);
  }
}
