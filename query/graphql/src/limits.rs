//! The limits of GraphQL, each with its unit and derivation.

/// Tokens of a document. Parsing and validating them takes some tens of milliseconds. Large inputs belong in variables.
pub const TOKENS_MAX: usize = 50_000;

/// Levels of brackets in a document: the 100 levels of a stored JSON value, and the selections around it.
pub const NESTING_MAX: usize = 128;

/// Levels of fields in an operation, and of filters in an argument. The introspection query of `graphql-js` has 15.
pub const DEPTH_MAX: usize = 16;

/// Fields and fragments of an operation, after each fragment is expanded. The introspection query has about 250.
pub const SELECTIONS_MAX: usize = 1000;

/// Values in the arguments of an operation, where each 64 bytes of text count as a value. A request of 1 MiB has at most half as
/// many, unless it uses a variable repeatedly.
pub const VALUES_MAX: usize = 1 << 20;

/// Tables that a statement reads. The time for planning grows faster than their number.
pub const TABLES_MAX: usize = 32;

/// Parameters of a statement: 1,000 rows of ten columns.
pub const PARAMETERS_MAX: usize = 10_000;

/// Statements of one mutation field. Each takes about a millisecond, and an object with nested objects needs its own.
pub const STATEMENTS_MAX: usize = 1000;

/// Rows of a statement's result, which has one for each innermost object. They are sorted in a fraction of a second.
pub const ROWS_MAX: usize = 250_000;

/// Bytes of a response, which is built in memory. JSON-RPC has the same limit.
pub const RESPONSE_BYTES_MAX: usize = 16 << 20;

/// Bytes of a statement's result. Its rows repeat the values of their parents, and also contain keys.
pub const ROWS_BYTES_MAX: usize = 8 * RESPONSE_BYTES_MAX;

/// Errors in a response. Further errors usually repeat them.
pub const ERRORS_MAX: usize = 100;

/// Attempts of a transaction that conflicts with others. In each round one writer of a row succeeds, so as many writers can share it.
pub const ATTEMPTS_MAX: usize = 16;

/// Operations in progress on one WebSocket. An idle subscription takes a few KiB.
pub const OPERATIONS_MAX: usize = 1024;

/// Bytes of records by which a subscription can trail its log. They are in memory, shared by the subscriptions of an account.
pub const LAG_BYTES_MAX: usize = 16 << 20;

/// The smallest size with which a batch of records counts towards [`LAG_BYTES_MAX`], so a subscription can trail by 4,096 batches.
pub const LAG_UNIT_BYTES: usize = 4 << 10;
