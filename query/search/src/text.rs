//! Full-text search: words, queries, BM25 scores, snippets and inverted indexes.
//!
//! [`TextQuery`] and [`Scorer`] define matches and scores, from the text of one row. A [`TextIndex`] finds the rows that may
//! match or that score best, and counts them for [`Statistics`]. Tantivy's query parser and scores are not used: its parser rejects much of what
//! people paste from logs, and its scores depend on rounded document lengths and on deleted documents.

pub mod limits;

mod file;
mod index;
mod parser;
mod postings;
mod query;
mod ranking;
mod score;
mod snippet;
mod tokenizer;

pub use index::{TextBuilder, TextIndex};
pub use parser::any_word;
pub use query::TextQuery;
pub use score::{Scorer, Statistics};
pub use snippet::SnippetStyle;
pub use tokenizer::Tokenizer;
