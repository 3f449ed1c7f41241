// Provides WebSockets and Base64 in browsers.
import { PyralogError } from "./error.js";
import type { Socket, SocketEvents, SocketSecurity } from "./socket.js";

export function openSocket(url: string, { authorization, ca }: SocketSecurity, events: SocketEvents): Socket {
  if (authorization !== undefined || ca !== undefined) {
    throw new PyralogError("invalid", "a browser uses its own login and certificates: omit user, token and ca");
  }
  const socket = new WebSocket(url);
  socket.binaryType = "arraybuffer";
  socket.onopen = () => events.opened();
  socket.onmessage = ({ data }: MessageEvent<string | ArrayBuffer>) =>
    events.received(typeof data === "string" ? data : new Uint8Array(data));
  socket.onclose = () => events.closed("the connection was refused or closed");
  return { send: (data) => socket.send(data), abort: () => socket.close() };
}

export function toBase64(bytes: Uint8Array): string {
  return btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));
}

export function fromBase64(text: string): Uint8Array {
  return Uint8Array.from(atob(text), (character) => character.charCodeAt(0));
}
