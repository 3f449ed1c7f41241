// Buffers the messages of one server stream, and grants credit as they are read.
import { PyralogError, type ErrorKind } from "./error.js";
import { abortable } from "./wait.js";

/** The number of unread messages per stream. Each has about 1 MiB at most. */
export const CREDIT = 8;

export class Stream<T = unknown> {
  warnings: string[] = [];
  readonly #messages: T[] = [];
  #end?: { error?: PyralogError };
  #wake?: () => void;

  /** `lost` is the kind of error if the connection closes. `notify` sends a notification about this stream. */
  constructor(
    readonly lost: ErrorKind,
    private readonly notify: (method: "stream.ack" | "stream.cancel") => void,
  ) {}

  push(message: T): void {
    if (this.#messages.push(message) > CREDIT) throw new Error("the server exceeded a stream's credit");
    this.#wake?.();
  }

  end(error?: PyralogError): void {
    this.#end ??= { error };
    this.#wake?.();
  }

  /** Waits for a message or the end. Throws the stream's error once all earlier messages are read. */
  async ready(signal?: AbortSignal): Promise<void> {
    signal?.throwIfAborted();
    if (this.#messages.length === 0 && !this.#end) {
      await abortable(new Promise<void>((resolve) => (this.#wake = resolve)), signal);
    }
    if (this.#messages.length === 0 && this.#end?.error) throw this.#end.error;
  }

  /** Returns the next message, or undefined at the end. */
  async next(signal?: AbortSignal): Promise<T | undefined> {
    await this.ready(signal);
    if (!this.#end) this.notify("stream.ack");
    return this.#messages.shift();
  }

  cancel(): void {
    if (!this.#end) this.notify("stream.cancel");
    this.#messages.length = 0;
    this.end(new PyralogError("failed", "the stream was closed"));
  }
}
