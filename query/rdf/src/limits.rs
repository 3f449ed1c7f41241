//! The limits of SPARQL requests and RDF data, each with its unit and derivation.

/// Bytes of a request, or of a graph that is sent over HTTP: about 150,000 triples in N-Triples. `COPY` loads more.
pub const REQUEST_BYTES_MAX: usize = 16 << 20;

/// Nested brackets of a request. Written queries have fewer than ten, but some libraries put each operator of a chain in parentheses.
pub const NESTING_MAX: usize = 500;

/// Patterns, filters and assignments of a request, apart from the content of `VALUES` and `DATA`. Each adds frames to the stack. A
/// generated union has a few thousand.
pub const PATTERNS_MAX: usize = 20_000;

/// Variables, blank nodes and aggregates of a query or subquery. Each solution has a cell for all of them.
pub const VARIABLES_MAX: usize = 10_000;

/// Bytes of a computed string, or of a tag or text in RDF/XML after the expansion of entities: four times the largest row of a table.
pub const TEXT_BYTES_MAX: usize = 16 << 20;

/// Digits of an integer or decimal in a computation. Conversion to and from text takes quadratic time, about a millisecond at this size.
pub const NUMBER_DIGITS_MAX: usize = 10_000;

/// Nested elements of RDF/XML. A list that is written without `parseType="Collection"` takes two for each item.
pub const XML_NESTING_MAX: usize = 10_000;

/// The length of a regular expression with its counted repetitions written out, times the length of the text. A match cannot be
/// interrupted, and takes about ten seconds at this size in the worst case.
pub const REGEX_WORK_MAX: usize = 1 << 30;

/// Bytes of a compiled regular expression. This is the default of the `regex` crate.
pub const REGEX_BYTES_MAX: usize = 10 << 20;

/// Bytes of the compiled regular expressions that a request keeps.
pub const REGEX_CACHE_BYTES_MAX: usize = 64 << 20;

/// Entries that are counted to estimate the size of a pattern. Reading them takes about a millisecond.
pub const SAMPLE_ENTRIES_MAX: usize = 4096;

/// Bytes of stack that suffice for a recursion of [`NESTING_MAX`] levels in an unoptimized build.
pub const STACK_RESERVE_BYTES: usize = 16 << 20;
