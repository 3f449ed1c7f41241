//! The test fixture: a store in memory with the indexes of a real one.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use pyralog_rdf::{
    Environment, Format, LoadOptions, MutableStore, Pattern, Quad, Request, Result, Store,
};

const ORDERS: [[usize; 5]; 3] = [[0, 1, 2, 3, 4], [1, 2, 3, 0, 4], [2, 3, 0, 1, 4]];

/// It has no line feed, so that errors have the line of the text that follows.
const PREFIXES: &str = "PREFIX : <e:> PREFIX xsd: <http://www.w3.org/2001/XMLSchema#> \
    PREFIX rdfs: <http://www.w3.org/2000/01/rdf-schema#> PREFIX rdf: <http://www.w3.org/1999/02/22-rdf-syntax-ns#> ";

#[derive(Clone, Default)]
pub(crate) struct MemoryStore {
    indexes: Rc<[BTreeSet<[String; 5]>; 3]>,
    pub(crate) has_entailment: bool,
    /// The number of scans, and of the entries that they have visited.
    pub(crate) reads: Rc<Cell<(usize, usize)>>,
}

pub(crate) fn environment() -> Environment {
    static REQUESTS: AtomicU64 = AtomicU64::new(0);
    let seed = u128::from(REQUESTS.fetch_add(1, Ordering::Relaxed)).to_le_bytes();
    let (reserve, is_cancelled) = (Box::new(|_| true), Arc::default());
    Environment {
        memory: 256 << 20,
        steps: usize::MAX,
        reserve,
        is_cancelled,
        time_us: 1_767_225_600_500_000,
        seed,
    }
}

pub(crate) fn request(text: &str) -> Request {
    Request::new([PREFIXES, text].concat())
}

impl MemoryStore {
    /// Returns a store with the content of `INSERT DATA`.
    pub(crate) fn with(data: &str) -> Self {
        let mut store = Self::default();
        store.update(&format!("INSERT DATA {{ {data} }}")).unwrap();
        store
    }

    pub(crate) fn update(&mut self, text: &str) -> Result<u64> {
        pyralog_rdf::update(&request(text), self, environment())
    }

    pub(crate) fn load(&mut self, format: Format, data: &[u8]) -> Result<u64> {
        let (options, before) =
            (LoadOptions { format, graph: None, base: None }, self.quads().len());
        pyralog_rdf::load(data, &options, &mut |quad| self.insert(quad).map(drop), environment())?;
        Ok((self.quads().len() - before) as u64)
    }

    pub(crate) fn quads(&self) -> &BTreeSet<[String; 5]> {
        &self.indexes[0]
    }

    pub(crate) fn result(
        &self,
        query: &str,
        media_type: &str,
        environment: Environment,
    ) -> Result<String> {
        let (mut out, accepted) = (Vec::new(), [media_type.to_owned()]);
        pyralog_rdf::write_result(
            &request(query),
            self,
            environment,
            (&accepted, |_: &str| Ok(())),
            &mut out,
        )?;
        Ok(String::from_utf8(out).unwrap())
    }

    /// Returns the rows of a result in their order, with abbreviated IRIs.
    pub(crate) fn rows(&self, query: &str) -> Result<Vec<String>> {
        let text = self.result(query, "text/tab-separated-values", environment())?;
        let text = text.replace("<http://www.w3.org/2001/XMLSchema#", "").replace("<e:", ":");
        Ok(text.replace('>', "").replace('\t', " ").lines().skip(1).map(str::to_owned).collect())
    }

    /// Compares the sorted rows of a result, separated by `|`.
    #[track_caller]
    pub(crate) fn check(&self, query: &str, expected: &str) {
        let mut rows = self.rows(query).unwrap();
        rows.sort();
        assert_eq!(rows.join("|"), expected, "{query}");
    }

    fn entries(&self, pattern: Pattern<'_>) -> impl Iterator<Item = Quad<'_>> {
        let known =
            |index: &usize| ORDERS[*index].iter().take_while(|it| pattern[**it].is_some()).count();
        let index = (0..3).rev().max_by_key(known).unwrap();
        let (order, len) = (ORDERS[index], known(&index));
        let start: [_; 5] = std::array::from_fn(|at| {
            pattern[order[at]].filter(|_| at < len).unwrap_or("").to_owned()
        });
        let entries = self.indexes[index]
            .range(start.clone()..)
            .take_while(move |it| it[..len] == start[..len]);
        entries.map(move |entry| {
            let mut quad = Quad::default();
            order.iter().zip(entry).for_each(|(field, text)| quad[*field] = text);
            quad
        })
    }

    fn change(
        &mut self,
        quad: Quad<'_>,
        apply: fn(&mut BTreeSet<[String; 5]>, [String; 5]) -> bool,
    ) -> bool {
        let indexes = Rc::make_mut(&mut self.indexes).iter_mut().zip(ORDERS);
        indexes
            .filter_map(|(index, order)| {
                apply(index, order.map(|it| quad[it].to_owned())).then_some(())
            })
            .count()
            > 0
    }
}

impl Store for MemoryStore {
    fn scan(
        &self,
        pattern: Pattern<'_>,
        visit: &mut dyn FnMut(Quad<'_>) -> Result<()>,
    ) -> Result<()> {
        self.reads.update(|(scans, entries)| (scans + 1, entries));
        self.entries(pattern).try_for_each(|quad| {
            self.reads.update(|(scans, entries)| (scans, entries + 1));
            visit(quad)
        })
    }

    fn count(&self, pattern: Pattern<'_>, limit: usize) -> usize {
        self.entries(pattern).take(limit).count()
    }

    fn has_rdfs_entailment(&self) -> bool {
        self.has_entailment
    }
}

impl MutableStore for MemoryStore {
    fn snapshot(&self) -> Box<dyn Store> {
        Box::new(self.clone())
    }

    fn insert(&mut self, quad: Quad<'_>) -> Result<bool> {
        Ok(self.change(quad, BTreeSet::insert))
    }

    fn remove(&mut self, quad: Quad<'_>) -> Result<bool> {
        Ok(self.change(quad, |index, entry| index.remove(&entry)))
    }
}

/// Returns the items for the numbers below `count`, joined by a separator.
pub(crate) fn repeat(count: usize, separator: &str, item: impl Fn(usize) -> String) -> String {
    (0..count).map(item).collect::<Vec<_>>().join(separator)
}
