// Declares the part of a WebSocket that is the same in Node.js and browsers.

export interface Socket {
  send(data: string | Uint8Array<ArrayBuffer>): void;
  /** Drops the connection without waiting for the server. */
  abort(): void;
}

export interface SocketEvents {
  opened(): void;
  received(data: string | Uint8Array): void;
  /** Reports the end of the connection, with the HTTP status if the server refused it. It can be called repeatedly. */
  closed(reason: string, status?: number): void;
}

export interface SocketSecurity {
  authorization?: string;
  ca?: string;
}
