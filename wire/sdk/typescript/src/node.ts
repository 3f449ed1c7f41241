// Provides WebSockets and Base64 in Node.js.
import WebSocket from "ws";
import type { Socket, SocketEvents, SocketSecurity } from "./socket.js";

/** Leaves room for a record of 16 MiB, and for a GraphQL result. */
const RESPONSE_BYTES_MAX = 64 << 20;

export function openSocket(url: string, { authorization, ca }: SocketSecurity, events: SocketEvents): Socket {
  const headers = authorization === undefined ? {} : { authorization };
  const socket = new WebSocket(url, { headers, ca, maxPayload: RESPONSE_BYTES_MAX, perMessageDeflate: false });
  socket.on("open", () => events.opened());
  socket.on("message", (data: Buffer, isBinary) => events.received(isBinary ? data : data.toString()));
  socket.on("unexpected-response", (_, { statusCode = 0 }) => events.closed(`HTTP status ${statusCode}`, statusCode));
  socket.on("error", (error) => events.closed(error.message || String(error)));
  socket.on("close", () => events.closed("the connection was closed"));
  return { send: (data) => socket.send(data), abort: () => socket.terminate() };
}

export function toBase64(bytes: Uint8Array): string {
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString("base64");
}

export function fromBase64(text: string): Uint8Array {
  return new Uint8Array(Buffer.from(text, "base64"));
}
