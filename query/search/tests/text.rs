//! Text queries on single texts, and their agreement with indexes.

#![expect(clippy::unwrap_used, reason = "a test fails by panicking")]

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use fastrand::Rng;
use pyralog_search::text::{
    SnippetStyle, Statistics, TextBuilder, TextIndex, TextQuery, Tokenizer,
};

fn query(text: &str) -> TextQuery {
    TextQuery::parse(text, Tokenizer::Default).unwrap()
}

fn file(tokenizer: Tokenizer, texts: &[Option<String>]) -> Vec<u8> {
    let mut builder = TextBuilder::new(tokenizer).unwrap();
    for text in texts {
        builder.add(text.as_deref()).unwrap();
    }
    builder.finish().unwrap()
}

/// Opens a file by ranges, and counts the bytes that are read.
fn open(bytes: Vec<u8>) -> (pyralog_search::Result<TextIndex>, Arc<AtomicUsize>) {
    let total = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&total);
    let index = TextIndex::open(bytes.len(), move |range| {
        counter.fetch_add(range.len(), Ordering::Relaxed);
        Ok(bytes[range].to_vec())
    });
    (index, total)
}

#[test]
fn queries_match_what_the_manual_says() {
    for (text, hit, miss) in [
        ("disk FULL", "Full disk", "disk fully"),
        ("\"disk full\"", "disk: full", "full disk"),
        ("10.0.0.1", "from 10.0.0.1:80", "from 10.0.0.12 1"),
        ("10.0.0.*", "10.0.0.7", "10.0.1.0"),
        ("10.0.1*", "10.0.17", "10.0.2 17"),
        ("user:42", r#"{"user":42}"#, "42 user"),
        ("id", "user_id=7", "userid"),
        ("paymnet~", "payment", "pavement"),
        ("kitten~2", "sittin", "sitting"),
        ("a OR b c", "a", "b"),
        ("(a OR b) c", "b c", "a"),
        ("a -b", "a", "a b"),
        ("a AND NOT (b OR c)", "a d", "a c"),
        ("-a", "", "a"),
        ("(f(x) OR y) z", "f x z", "f x"),
        ("offset -1 --force", "offset 1 force", "offset force"),
        ("a or b", "a or b", "a"),
        ("OR a NOT", "or a not", "a"),
        ("(a \"b c", "a b c", "a c b"),
        ("a) [b", "b a", "a"),
        ("muller strasse", "MÜLLER, Straße", "mueller strasse"),
        ("Müller", "Mu\u{308}ller", "Mu ller"),
        ("hyphen", "hy\u{ad}phen", "hy-phen"),
        ("كتب", "كَتَبَ", "كِتَاب"),
        ("京都", "東京都に", "都京"),
        ("sql", "用SQL查询", "mysql"),
        ("müller timeout", r#"{"a":"M\u00fcller\ntimeout"}"#, r"M\u00fcller\ntimeout"),
        ("temp", r#"{"a":"C:\\temp"}"#, r#"{"a":"C:\temp"}"#),
        ("temp", r"C:\temp", "emp"),
        ("error", "\x1b[1;31mERROR\x1b[0m", "31merror"),
        ("error", r#"{"a":"\u001b[31mERROR"}"#, r#"{"a":"[31mERROR"}"#),
    ] {
        assert_eq!([hit, miss].map(|it| query(text).matches(it)), [true, false], "{text}");
    }
    assert!(["", "*", "()", "- \"\"", "NOT ..."].iter().all(|it| !query(it).matches("a")));
    let stemmed = TextQuery::parse("\"dies running\"", Tokenizer::English).unwrap();
    assert!(stemmed.matches("Dying runs") && !stemmed.matches("died runner"));
}

#[test]
fn limits_are_errors() {
    let long = format!("{}~", "a".repeat(65));
    for (text, message) in [
        (" ".repeat(9000), "8192 bytes"),
        ("a.".repeat(257), "256 words"),
        ("(".repeat(8000), "32 levels"),
        ("NOT ".repeat(2000), "32 levels"),
        ("HEAD~3".to_owned(), "2 edits"),
        (long, "64 characters"),
    ] {
        let error = TextQuery::parse(&text, Tokenizer::Default).unwrap_err();
        assert!(error.message.contains(message), "{error}");
    }
}

#[test]
fn a_snippet_has_the_most_distinct_matches() {
    let snippet = |words, wanted, text| {
        query(wanted).snippet(text, SnippetStyle { words, start: "[", end: "]" }).unwrap()
    };
    assert_eq!(snippet(4, "a b", "a a a x x x y A, b z z"), "…y [A], [b] z…");
    assert_eq!(snippet(9, "\"a b\" b -c", "(a x a b c)"), "(a x [a b] c)");
    assert_eq!(snippet(2, "\"a b c\"", "x a b c"), "…[a b]…");
    assert_eq!(snippet(2, "q", "a b c"), "a b…");
    assert_eq!(snippet(2, "q", "..."), "...");
}

fn random_text(random: &mut Rng, pieces: &[&str], len: usize) -> String {
    (0..random.usize(..len)).map(|_| pieces[random.usize(..pieces.len())]).collect()
}

#[test]
fn an_index_agrees_with_a_scan_on_any_text() {
    const TEXT: [&str; 18] = [
        "a", "b", "c", "я", "É", "ing", "s", " ", " ", " ", " ", ".", "京", "\u{301}", "{\"", "\\",
        "u0061", "\x1b[m",
    ];
    let syntax = [" OR ", " OR ", " NOT ", " -", " (", ") ", "\"", "* ", "~ ", "~2 ", "a", "b"];
    let (mut random, syntax, mut found) = (Rng::with_seed(1), [&TEXT[..], &syntax].concat(), 0);
    for (tokenizer, count) in
        [(Tokenizer::Default, 400), (Tokenizer::English, 100), (Tokenizer::Default, 0)]
    {
        let texts: Vec<_> = (0..count)
            .map(|row| (row % 9 > 0).then(|| random_text(&mut random, &TEXT, 14)))
            .collect();
        let index = TextIndex::from_bytes(file(tokenizer, &texts)).unwrap();
        for _ in 0..150 {
            let written = random_text(&mut random, &syntax, 12);
            let Ok(query) = TextQuery::parse(&written, tokenizer) else { continue };
            let excluded: Vec<u32> = (0..count).filter(|_| random.u8(..4) == 0).collect();
            let (candidates, mut expected) =
                (index.candidates(&query).unwrap(), Statistics::default());
            let is_exact = !written.contains(['*', '~']);
            for (row, text) in (0..).zip(&texts).filter_map(|(row, it)| Some((row, it.as_ref()?))) {
                let (is_match, is_candidate) =
                    (query.matches(text), candidates.binary_search(&row).is_ok());
                assert!(
                    is_match == is_candidate || is_candidate && !is_exact,
                    "{written:?} in {text:?}"
                );
                found += usize::from(is_match);
                if excluded.binary_search(&row).is_err() {
                    expected.add_document(&query, text);
                }
                query.snippet(text, SnippetStyle { words: 2, ..SnippetStyle::default() }).unwrap();
            }
            let counted = index.statistics(&query, &excluded).unwrap();
            assert!(count == 0 || counted == expected, "{written:?}: {counted:?} {expected:?}");
        }
    }
    assert!(found > 3000, "{found}");
}

fn numbered(count: u64) -> Vec<Option<String>> {
    (0..count)
        .map(|it| Some(format!("line {it} {:x}", it.wrapping_mul(0x9e37_79b9_7f4a_7c15))))
        .collect()
}

#[test]
fn an_absent_word_costs_a_few_pages() {
    let bytes = file(Tokenizer::Default, &numbered(3000));
    assert!(bytes.len() > 80_000, "{}", bytes.len());
    let (index, read) = open(bytes);
    assert_eq!(index.unwrap().candidates(&query("absent")), Ok(Vec::new()));
    assert!(read.load(Ordering::Relaxed) < 20_000, "{read:?}");
}

#[test]
fn a_corrupt_file_never_gives_a_wrong_result() {
    let (bytes, query) = (file(Tokenizer::Default, &numbered(300)), query("\"line 7\" OR 29*"));
    let search =
        |index: TextIndex| Ok((index.candidates(&query)?, index.statistics(&query, &[7])?));
    let expected = open(bytes.clone()).0.and_then(search).unwrap();
    assert_eq!(expected.0.len(), 14);
    for at in (0..bytes.len()).step_by(97).chain(bytes.len() - 60..bytes.len()) {
        let mut flipped = bytes.clone();
        flipped[at] ^= 1;
        for corrupt in [flipped, bytes[..at].to_vec()] {
            assert!(TextIndex::from_bytes(corrupt.clone()).is_err(), "{at}");
            assert!(open(corrupt).0.and_then(search).ok().is_none_or(|it| it == expected), "{at}");
        }
    }
}
