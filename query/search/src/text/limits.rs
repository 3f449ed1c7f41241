//! The limits of full-text search, each with its unit and derivation.

/// The maximum length of a query in bytes. It fits a pasted log line.
pub const QUERY_BYTES_MAX: usize = 8 << 10;

/// The maximum number of words in a query. Each word of a text is compared with all of them.
pub const QUERY_WORDS_MAX: usize = 256;

/// The maximum nesting of parentheses and `NOT`. Queries are parsed and evaluated recursively.
pub const QUERY_DEPTH_MAX: usize = 32;

/// The maximum number of edits of a fuzzy word. Tantivy has no automaton for more.
pub const EDITS_MAX: u8 = 2;

/// The maximum number of characters of a fuzzy word. The cost of an edit distance grows with its square.
pub const FUZZY_CHARS_MAX: usize = 64;

/// The number of bytes at the start of a word that are compared. It fits the parts of a typical access token.
pub const WORD_BYTES_MAX: usize = 1024;

/// The maximum number of words of a snippet: about two pages.
pub const SNIPPET_WORDS_MAX: usize = 1000;

/// The maximum length in bytes of a marker around a matching word. It fits an HTML tag with a class.
pub const MARKER_BYTES_MAX: usize = 64;
