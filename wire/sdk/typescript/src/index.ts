// Exports the public API of the Pyralog client.
export { Client, type CallOptions, type GraphQLOptions, type GraphQLResponse, type NotarizeOptions } from "./client.js";
export type { Consumer } from "./consumer.js";
export { PyralogError, type ErrorKind } from "./error.js";
export type { Producer } from "./producer.js";
export type { Language, QueryOptions, Value } from "./query.js";
export { verifyReceipt, type Content, type VerifiedReceipt } from "./receipt.js";
export type { Header, Location, NewRecord, StoredRecord } from "./record.js";
export type { SubscribeOptions, Subscription } from "./subscription.js";
export type { Transaction } from "./transaction.js";
export type { ClientOptions } from "./transport.js";
