// Defines the error that every operation throws.

const KINDS = [
  "unavailable",
  "unknownOutcome",
  "conflict",
  "fenced",
  "access",
  "notFound",
  "exists",
  "outOfRange",
  "invalid",
  "failed",
  "unverified",
] as const;

/** States whether a retry is safe. `unverified` is an invalid receipt; the JSON-RPC reference defines the other kinds. */
export type ErrorKind = (typeof KINDS)[number];

/** An error from the server, the connection or the verification of a receipt. */
export class PyralogError extends Error {
  override readonly name = "PyralogError";
  /** The SQLSTATE of a failed statement. */
  readonly sqlstate?: string;
  /** The server's advice on how to fix the error. */
  readonly hint?: string;

  constructor(
    readonly kind: ErrorKind,
    message: string,
    details?: { cause?: unknown; sqlstate?: string; hint?: string },
  ) {
    super(message, details);
    this.sqlstate = details?.sqlstate;
    this.hint = details?.hint;
  }
}

export interface WireError {
  message: string;
  data?: { kind?: string; sqlstate?: string; hint?: string };
}

export function decodeError({ message, data }: WireError): PyralogError {
  return new PyralogError(KINDS.find((kind) => kind === data?.kind) ?? "failed", message, data);
}

export function hasKind(error: unknown, kind: ErrorKind): error is PyralogError {
  return error instanceof PyralogError && error.kind === kind;
}
