//! The limits of SPARQL requests and RDF data, each with its unit and derivation.

/// Tokens of a request, apart from its blocks of `VALUES` and `DATA`. Each can add a level to the recursion of the evaluator. Generated
/// queries have a few hundred.
pub const TOKENS_MAX: usize = 4000;

/// Nested brackets of a request. Written queries have fewer than ten.
pub const NESTING_MAX: usize = 64;

/// Bytes of the stack of a request. It suffices for [`TOKENS_MAX`] in an unoptimized build, and only the used part takes memory.
pub const STACK_BYTES: usize = 512 << 20;

/// Bytes that each use of a term counts for: its slot, and a share of the solution and the hash table that hold it.
pub const TERM_USE_BYTES: usize = 48;

/// Bytes that each term counts for in addition to its text.
pub const TERM_BYTES: usize = 96;

/// Bytes of an entity in RDF/XML, after the expansion of the entities within it. Entities abbreviate namespaces.
pub const ENTITY_BYTES_MAX: usize = 4096;

/// Patterns of a query after those within `GRAPH ?g` have been copied for each graph, where that is necessary. Each takes about 1 KiB.
pub const GRAPH_COPIES_MAX: usize = 50_000;
