//! An inverted index of a fixed set of documents: one segment of Tantivy, in one file.
//!
//! The file has three more sections. `lengths` has the exact number of words of each document, and `totals` their sum, for
//! [`Statistics`]. `bloom` is a Bloom filter of the words. Tantivy reads a whole term dictionary before its first lookup, and
//! the dictionary of a log is large, because most ids occur once. With the filter, a search for a rare word reads one page of each
//! file that lacks it.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};

use tantivy::directory::{FileSlice, OwnedBytes, RamDirectory};
use tantivy::schema::{IndexRecordOption, Schema, TextFieldIndexing, TextOptions};
use tantivy::tokenizer::{Token, TokenStream, TokenizerManager};
use tantivy::{
    Directory as _, HasLen as _, Index, IndexSettings, SegmentReader, SingleSegmentIndexWriter,
    TantivyDocument,
};

use super::file::{self, Sections, corrupt};
use super::postings::{self, Bound, FIELD, Postings};
use super::query::{Node, Term, TermKind, TextQuery};
use super::ranking::Ranking;
use super::score::{Scorer, Statistics};
use super::tokenizer::{Tokenizer, Words};
use crate::Effort;
use crate::error::{Result, internal};

const FIELD_NAME: &str = "text";
/// Tantivy derives the initial size of its hash table from this, and enforces no limit.
const INITIAL_BYTES: usize = 4 << 20;
/// The bits of one word are in one block of the Bloom filter.
const BLOCK_BYTES: usize = 64;
/// With 16 bits per word, of which it sets 7, about one file in 1,000 is opened in vain.
const BLOCK_WORDS: usize = 32;

/// Collects the documents of a [`TextIndex`], which are numbered from 0.
pub struct TextBuilder {
    writer: SingleSegmentIndexWriter,
    directory: RamDirectory,
    /// The number of words that the writer has taken from the current document.
    counter: Arc<AtomicU32>,
    /// For each document 0 if it is null, or else 1 more than its number of words.
    lengths: Vec<u32>,
}

/// An index of texts. A query must have the tokenizer that it was built with.
pub struct TextIndex {
    sections: Sections,
    /// The number of documents that are not null, and of their words.
    totals: (u64, u64),
    segment: OnceLock<Result<SegmentReader>>,
}

/// The adapter between a [`Tokenizer`] and Tantivy.
#[derive(Clone)]
struct Analyzer {
    tokenizer: Tokenizer,
    token: Token,
    counter: Arc<AtomicU32>,
}

struct AnalyzerStream<'t>(&'t mut Analyzer, Words<'t>);

impl TextBuilder {
    /// Creates a builder without documents. It starts no threads.
    ///
    /// # Errors
    /// Fails if Tantivy does.
    pub fn new(tokenizer: Tokenizer) -> Result<Self> {
        let indexing = TextFieldIndexing::default()
            .set_tokenizer(FIELD_NAME)
            .set_fieldnorms(false)
            .set_index_option(IndexRecordOption::WithFreqsAndPositions);
        let mut schema = Schema::builder();
        schema.add_text_field(FIELD_NAME, TextOptions::default().set_indexing_options(indexing));
        let (tokenizers, counter) = (TokenizerManager::new(), Arc::default());
        let analyzer =
            Analyzer { tokenizer, token: Token::default(), counter: Arc::clone(&counter) };
        tokenizers.register(FIELD_NAME, analyzer);
        let settings =
            IndexSettings { docstore_compress_dedicated_thread: false, ..Default::default() };
        let builder =
            Index::builder().schema(schema.build()).settings(settings).tokenizers(tokenizers);
        let directory = RamDirectory::create();
        let writer = builder.single_segment_index_writer(directory.clone(), INITIAL_BYTES);
        Ok(Self { writer: writer.map_err(internal)?, directory, counter, lengths: Vec::new() })
    }

    /// Appends a document. A null matches no query and counts for no statistic.
    ///
    /// # Errors
    /// Fails if Tantivy does. The builder is then unusable.
    pub fn add(&mut self, text: Option<&str>) -> Result<()> {
        let mut document = TantivyDocument::with_capacity(text.map_or(0, |it| it.len() + 8));
        if let Some(text) = text {
            document.add_text(FIELD, text);
        }
        self.writer.add_document(document).map_err(internal)?;
        let words = self.counter.swap(0, Ordering::Relaxed);
        self.lengths.push(text.map_or(0, |_| words + 1));
        Ok(())
    }

    /// Returns the number of documents, including nulls.
    #[must_use]
    pub fn rows(&self) -> usize {
        self.lengths.len()
    }

    /// Returns the size in memory, approximately.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.writer.mem_usage() + 4 * self.lengths.len()
    }

    /// Returns the content of the index's file.
    ///
    /// # Errors
    /// Fails if Tantivy does.
    pub fn finish(self) -> Result<Vec<u8>> {
        self.sections().map(|sections| file::write(&sections)).map_err(internal)
    }

    fn sections(self) -> tantivy::Result<BTreeMap<PathBuf, Vec<u8>>> {
        let index = self.writer.finalize()?;
        let inverted = only_segment(&index)?.inverted_index(FIELD)?;
        let blocks = inverted.terms().num_terms() / BLOCK_WORDS + 1;
        let (mut bloom, mut words) = (vec![0_u8; blocks * BLOCK_BYTES], inverted.terms().stream()?);
        while words.advance() {
            let (block, bits) = bloom_bits(words.key(), bloom.len());
            for (byte, bit) in bits {
                bloom[block.start + byte] |= bit;
            }
        }
        let present = self.lengths.iter().filter_map(|it| it.checked_sub(1)).map(u64::from);
        let totals = [present.clone().count() as u64, present.sum()];
        let mut sections = BTreeMap::from([
            ("bloom".into(), bloom),
            ("lengths".into(), self.lengths.iter().flat_map(|it| it.to_le_bytes()).collect()),
            ("totals".into(), totals.iter().flat_map(|it| it.to_le_bytes()).collect()),
        ]);
        for name in index.directory().list_managed_files() {
            if self.directory.exists(&name)? {
                let content = self.directory.atomic_read(&name)?;
                sections.insert(name, content);
            }
        }
        Ok(sections)
    }
}

impl TextIndex {
    /// Opens the result of [`TextBuilder::finish`], and verifies all of it.
    ///
    /// # Errors
    /// Fails if the bytes are corrupt.
    pub fn from_bytes(bytes: Vec<u8>) -> Result<Self> {
        let (len, bytes) = (bytes.len(), OwnedBytes::new(bytes));
        let verified = |all: FileSlice| Ok(FileSlice::new(Arc::new(all.read_bytes()?)));
        let sections = Sections::open(len, Box::new(move |range| Ok(bytes.slice(range))), verified);
        sections.and_then(Self::new).map_err(internal)
    }

    /// Opens a file of `len` bytes, of which `read` returns any range. Each query reads and verifies only the pages that it needs.
    ///
    /// # Errors
    /// Fails if the end of the file is corrupt or cannot be read.
    pub fn open(
        len: usize,
        read: impl Fn(Range<usize>) -> io::Result<Vec<u8>> + Send + Sync + 'static,
    ) -> Result<Self> {
        let read = Box::new(move |range| read(range).map(OwnedBytes::new));
        Sections::open(len, read, Ok).and_then(Self::new).map_err(internal)
    }

    fn new(sections: Sections) -> io::Result<Self> {
        let totals = sections.section("totals")?.read_bytes()?;
        let ([documents, words], []) = totals.as_chunks() else { return Err(corrupt()) };
        let totals = (u64::from_le_bytes(*documents), u64::from_le_bytes(*words));
        Ok(Self { sections, totals, segment: OnceLock::new() })
    }

    /// Returns the most memory that an index from [`Self::open`] keeps between queries, approximately.
    #[must_use]
    pub fn resident_bytes(&self) -> usize {
        self.sections.dictionary_bytes() + (64 << 10)
    }

    /// Returns, in ascending order, the documents that may match. Nulls are among them only if the query has a negation.
    ///
    /// # Errors
    /// Fails if the file is corrupt or cannot be read.
    pub fn candidates(&self, query: &TextQuery) -> Result<Vec<u32>> {
        if !self.may_have(&query.root, &query.terms)? {
            return Ok(Vec::new());
        }
        let postings = Postings { segment: self.segment()?, terms: &query.terms };
        postings.select(&query.root, None, Bound::Superset).map_err(internal)
    }

    /// Returns the `count` matches with the highest scores among the documents that `is_included` accepts, from the best. With
    /// [`Effort::keeps_ties`], it adds those with the score of the last. Returns `None` if the query has a prefix or a fuzzy word.
    ///
    /// # Errors
    /// Fails if the file is corrupt or cannot be read.
    pub fn best(
        &self,
        scorer: &Scorer,
        count: usize,
        effort: Effort,
        is_included: impl Fn(u32) -> bool,
    ) -> Result<Option<Vec<u32>>> {
        let query = scorer.query();
        if query.terms.iter().any(|it| it.kind != TermKind::Exact) {
            return Ok(None);
        } else if !self.may_have(&query.root, &query.terms)? {
            return Ok(Some(Vec::new()));
        }
        let lengths = self.lengths()?;
        let words = |document: u32| {
            let length =
                lengths.as_chunks().0.get(document as usize).filter(|_| is_included(document))?;
            u32::from_le_bytes(*length).checked_sub(1)
        };
        let mut best = Ranking { segment: self.segment()?, scorer, words: &words, count }
            .best()
            .map_err(internal)?;
        if !effort.keeps_ties {
            best.truncate(count);
        }
        Ok(Some(best))
    }

    fn lengths(&self) -> Result<OwnedBytes> {
        self.sections.section("lengths").and_then(|it| it.read_bytes()).map_err(internal)
    }

    /// Returns the statistics of all documents except `excluded`, which must be in ascending order.
    ///
    /// # Errors
    /// Fails if the file is corrupt or cannot be read, or if it lacks an excluded document.
    pub fn statistics(&self, query: &TextQuery, excluded: &[u32]) -> Result<Statistics> {
        let (mut documents, mut words) = self.totals;
        if !excluded.is_empty() {
            let lengths = self.lengths()?;
            for document in excluded {
                let length = lengths.as_chunks().0.get(*document as usize);
                let length = length.ok_or_else(|| internal("it lacks an excluded row"))?;
                if let Some(length) = u32::from_le_bytes(*length).checked_sub(1) {
                    (documents, words) = (documents - 1, words - u64::from(length));
                }
            }
        }
        let frequencies = query.terms.iter().map(|term| self.frequency(term, excluded));
        Ok(Statistics { documents, words, frequencies: frequencies.collect::<Result<_>>()? })
    }

    fn frequency(&self, term: &Term, excluded: &[u32]) -> Result<u64> {
        if !self.may_have_term(term)? {
            return Ok(0);
        }
        postings::frequency(self.segment()?, term, excluded).map_err(internal)
    }

    fn may_have(&self, node: &Node, terms: &[Term]) -> Result<bool> {
        let is_decisive = |it: &Result<bool>| *it != Ok(!matches!(node, Node::Any(_)));
        let decision = match node {
            Node::Phrase(phrase) => {
                phrase.iter().map(|it| self.may_have_term(&terms[*it])).find(is_decisive)
            }
            Node::All(nodes) | Node::Any(nodes) => {
                nodes.iter().map(|it| self.may_have(it, terms)).find(is_decisive)
            }
            Node::Not(_) => None,
        };
        decision.unwrap_or(Ok(!matches!(node, Node::Any(_))))
    }

    fn may_have_term(&self, term: &Term) -> Result<bool> {
        if term.kind != TermKind::Exact {
            return Ok(self.totals.1 > 0);
        }
        let bloom = self.sections.section("bloom").map_err(internal)?;
        let (block, mut bits) = bloom_bits(term.word.as_bytes(), bloom.len());
        let block = bloom.read_bytes_slice(block).map_err(internal)?;
        Ok(bits.all(|(byte, bit)| block[byte] & bit != 0))
    }

    fn segment(&self) -> Result<&SegmentReader> {
        let open = || Index::open(self.sections.clone()).and_then(|it| only_segment(&it));
        self.segment.get_or_init(|| open().map_err(internal)).as_ref().map_err(Clone::clone)
    }
}

fn only_segment(index: &Index) -> tantivy::Result<SegmentReader> {
    SegmentReader::open(index.searchable_segments()?.first().ok_or_else(corrupt)?)
}

/// Returns the block of a word in a filter of `len` bytes, and the byte and the mask of each of its bits in that block.
#[expect(clippy::cast_possible_truncation, reason = "any bits of a hash will do")]
fn bloom_bits(
    word: &[u8],
    len: usize,
) -> (Range<usize>, impl Iterator<Item = (usize, u8)> + use<>) {
    // This is FNV-1a with the finalizer of SplitMix64. The standard library's hash may change between releases.
    let mix = |hash: u64| {
        let hash = (hash ^ (hash >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let hash = (hash ^ (hash >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        hash ^ (hash >> 31)
    };
    let step = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x100_0000_01b3);
    let hash = mix(word.iter().fold(0xcbf2_9ce4_8422_2325, step));
    let (start, bits) = (hash as usize % (len / BLOCK_BYTES) * BLOCK_BYTES, mix(hash));
    let bits = (0..7).map(move |index| (bits >> (9 * index)) as usize % (8 * BLOCK_BYTES));
    (start..start + BLOCK_BYTES, bits.map(|bit| (bit / 8, 1 << (bit % 8))))
}

impl tantivy::tokenizer::Tokenizer for Analyzer {
    type TokenStream<'t> = AnalyzerStream<'t>;

    fn token_stream<'t>(&'t mut self, text: &'t str) -> AnalyzerStream<'t> {
        self.token.reset();
        AnalyzerStream(self, Words::new(text))
    }
}

impl TokenStream for AnalyzerStream<'_> {
    fn advance(&mut self) -> bool {
        let Self(Analyzer { tokenizer, token, counter }, words) = self;
        if words.advance(&mut token.text).is_none() {
            return false;
        }
        tokenizer.stem(&mut token.text);
        token.position = counter.fetch_add(1, Ordering::Relaxed) as usize;
        true
    }

    fn token(&self) -> &Token {
        &self.0.token
    }

    fn token_mut(&mut self) -> &mut Token {
        &mut self.0.token
    }
}
