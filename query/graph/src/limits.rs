//! The limits of Cypher, each with its unit and derivation.

/// Bytes of a query. Scripts that create a sample graph have a few hundred kilobytes.
pub const QUERY_BYTES_MAX: usize = 16 << 20;

/// Tokens of a query. Each takes about 200 bytes until the query is planned.
pub const TOKENS_MAX: usize = 1_000_000;

/// Levels of parentheses, brackets and subqueries. The parser recurses once for each.
pub const NESTING_MAX: usize = 200;

/// Levels of the tree of an expression, such as the terms of a sum. A chain of `AND` or `OR` is one level.
pub const EXPRESSION_HEIGHT_MAX: usize = 1000;

/// Bytes of stack that suffice to parse [`NESTING_MAX`] levels in an unoptimized build.
pub const PARSER_STACK_BYTES: usize = 16 << 20;

/// Clauses of a query. Execution recurses once for each, with a few kilobytes of stack.
pub const CLAUSES_MAX: usize = 10_000;

/// Nodes in all patterns that a query matches. Execution recurses once for each.
pub const MATCHED_NODES_MAX: usize = 10_000;

/// Steps of planning that are not linear in the length of a query. They take less than a second, and allow a `MATCH` with about
/// 1,000 nodes.
pub const PLANNING_STEPS_MAX: usize = 10_000_000;

/// Levels of lists and maps within a value. With the enclosing objects of a path, its JSON stays below the 128 levels that
/// parsers accept.
pub const VALUE_DEPTH_MAX: usize = 100;

/// Bytes of a value in memory, which allows a list of 11 million numbers.
pub const VALUE_BYTES_MAX: usize = 256 << 20;

/// Bytes of a compiled regular expression. SQL has the same limit.
pub const REGEX_BYTES_MAX: usize = 10 << 20;

/// Bytes by which a reservation in the memory pool grows at least. The pool takes a lock for each change.
pub const RESERVATION_STEP_BYTES: usize = 64 << 10;

/// Bytes that a pipeline uses without a reservation. A sort fills the whole pool before it spills, so the few batches and
/// values that feed it must not depend on the pool.
pub const UNRESERVED_BYTES: usize = 4 * BATCH_BYTES;

/// Rows of a batch.
pub const BATCH_ROWS: usize = 4096;

/// Bytes after which a batch ends.
pub const BATCH_BYTES: usize = 512 << 10;

/// Entries that a statement reads from the store before it requests the adjacency index. At about a microsecond each, they
/// cost little in comparison with building it.
pub const STORE_READS_MAX: usize = 20_000;
