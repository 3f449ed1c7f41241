// Exchanges JSON-RPC messages with one query server, and detects when that server stops responding.
import { openSocket } from "#platform";
import { Reader, Writer } from "./binary.js";
import { decodeError, PyralogError, type ErrorKind, type WireError } from "./error.js";
import type { Socket, SocketSecurity } from "./socket.js";
import { Stream } from "./stream.js";
import { abortable } from "./wait.js";

/** The server's limits for `producer.send` and for other requests. */
export const SEND_BYTES_MAX = 4 << 20;
const REQUEST_BYTES_MAX = 1 << 20;
/** Silence is counted in timer ticks, so that a suspended process does not blame the server. */
const SILENT_TICKS_MAX = 4;
/** Releases what a request has created, if its caller no longer waits for the response. */
const RELEASES = { streamId: "stream.cancel", memberId: "group.leave", transactionId: "transaction.rollback" };

export interface Request {
  method: string;
  params: object;
  /** The bytes after the text, which make the request a binary message. */
  attachment?: Uint8Array;
  /** The kind of error if no response arrives. The default, `unavailable`, allows a retry. */
  lost?: ErrorKind;
  signal?: AbortSignal;
}

export interface ConnectionSettings extends SocketSecurity {
  timeoutMs: number;
  heartbeatTimeoutMs: number;
}

interface Message {
  id?: number;
  result?: {
    streamId?: number;
    memberId?: string;
    transactionId?: string;
    stream?: Stream;
    attachment?: Reader;
  } | null;
  error?: WireError;
  method?: string;
  params?: { streamId: number; error?: WireError; warnings?: string[] };
}

interface PendingCall {
  lost: ErrorKind;
  resolve(result: unknown): void;
  reject(error: PyralogError): void;
}

export class Connection {
  /** Resolves once the server has accepted the connection. */
  readonly opened: Promise<void>;
  /** The reason why the connection has closed. */
  failure?: string;
  readonly #socket: Socket;
  readonly #watchdog: ReturnType<typeof setInterval>;
  readonly #calls = new Map<number, PendingCall>();
  readonly #streams = new Map<number, Stream>();
  #handshake?: Omit<PendingCall, "lost">;
  #lastId = 0;
  #silentTicks = 0;

  constructor(
    private readonly url: string,
    private readonly settings: ConnectionSettings,
  ) {
    this.opened = new Promise((resolve, reject) => (this.#handshake = { resolve, reject }));
    this.#socket = openSocket(url, settings, {
      opened: () => {
        this.#handshake?.resolve(undefined);
        this.#handshake = undefined;
      },
      received: (data) => {
        this.#silentTicks = 0;
        try {
          this.#receive(data);
        } catch (error) {
          this.close(`invalid message: ${String(error)}`);
        }
      },
      closed: (reason, status) => this.close(reason, status),
    });
    this.#watchdog = setInterval(
      () => {
        if (++this.#silentTicks > SILENT_TICKS_MAX) this.close("the server does not respond");
        else if (this.#silentTicks > 1 && !this.#handshake) this.#send({ id: ++this.#lastId, method: "ping" });
      },
      settings.heartbeatTimeoutMs / (SILENT_TICKS_MAX + 1),
    );
  }

  /** Sends a request once. A result with `streamId` gains `stream`, and a binary one gains `attachment`. */
  async call<T>({ method, params, attachment, lost = "unavailable", signal }: Request): Promise<T> {
    signal?.throwIfAborted();
    if (this.failure) throw new PyralogError(lost === "unknownOutcome" ? "unavailable" : lost, this.failure);
    const id = ++this.#lastId;
    const text = JSON.stringify({ jsonrpc: "2.0", id, method, params });
    const encoded = new TextEncoder().encode(text);
    if (encoded.length > REQUEST_BYTES_MAX) throw new PyralogError("invalid", "the request has more than 1 MiB");
    const response = new Promise((resolve, reject) => this.#calls.set(id, { lost, resolve, reject }));
    const expire = () => this.#calls.get(id)?.reject(new PyralogError(lost, `${this.url}: ${method} timed out`));
    const timer = setTimeout(expire, this.settings.timeoutMs);
    try {
      this.#socket.send(attachment ? new Writer().put([0, 0, encoded]).append(attachment).bytes : text);
      return (await abortable(response, signal)) as T;
    } finally {
      clearTimeout(timer);
      this.#calls.delete(id);
    }
  }

  notify(method: string, params: object): void {
    this.#send({ method, params });
  }

  close(reason: string, status?: number): void {
    if (this.failure) return;
    const failure = (this.failure = `${this.url}: ${reason}`);
    clearInterval(this.#watchdog);
    this.#socket.abort();
    this.#handshake?.reject(new PyralogError(status === 401 || status === 403 ? "access" : "unavailable", failure));
    for (const call of this.#calls.values()) call.reject(new PyralogError(call.lost, failure));
    for (const stream of this.#streams.values()) stream.end(new PyralogError(stream.lost, failure));
    this.#streams.clear();
  }

  #send(message: object): void {
    if (!this.failure) this.#socket.send(JSON.stringify({ jsonrpc: "2.0", ...message }));
  }

  #receive(data: string | Uint8Array): void {
    if (typeof data !== "string") {
      const reader = new Reader(data);
      const streamId = Number(reader.uint64());
      if (streamId === 0) {
        const response = JSON.parse(reader.text()) as Message;
        if (response.result) response.result.attachment = reader;
        this.#respond(response);
      } else {
        this.#streams.get(streamId)?.push(reader.bytes());
      }
      return;
    }
    const message = JSON.parse(data) as Message;
    const { method, params } = message;
    if (!params) {
      this.#respond(message);
    } else if (method === "stream.end") {
      const stream = this.#streams.get(params.streamId);
      this.#streams.delete(params.streamId);
      stream?.warnings.push(...(params.warnings ?? []));
      stream?.end(params.error && decodeError(params.error));
    }
  }

  #respond({ id = 0, result, error }: Message): void {
    const call = this.#calls.get(id);
    if (error) {
      call?.reject(decodeError(error));
    } else if (call) {
      // The stream must exist before its first message, which can arrive before the caller runs again.
      if (result?.streamId !== undefined) result.stream = this.#addStream(result.streamId, call.lost);
      call.resolve(result);
    } else {
      for (const [name, method] of Object.entries(RELEASES)) {
        const value = result?.[name as keyof typeof RELEASES];
        if (value !== undefined) this.notify(method, { [name]: value });
      }
    }
  }

  #addStream(streamId: number, lost: ErrorKind): Stream {
    const stream = new Stream(lost, (method) => {
      if (method === "stream.cancel") this.#streams.delete(streamId);
      this.notify(method, method === "stream.ack" ? { streamId, credit: 1 } : { streamId });
    });
    this.#streams.set(streamId, stream);
    return stream;
  }
}
