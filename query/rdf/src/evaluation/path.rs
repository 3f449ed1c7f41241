//! Evaluates paths with `*`, `+` or `?` by breadth-first search. They connect each pair of nodes at most once.

use std::rc::Rc;

use super::{Context, Evaluator, Receiver, Row};
use crate::Result;
use crate::algebra::{GRAPH_SLOT, Path, PathPattern, Scan};
use crate::budget::until;
use crate::term::{OrderedSet, Term};

type Nodes = OrderedSet<Term>;

/// The graph of a search, and whether it runs from objects to subjects.
#[derive(Clone, Copy)]
struct Search<'a> {
    graph: &'a Term,
    is_backward: bool,
}

impl Search<'_> {
    fn reversed(self) -> Self {
        Self { is_backward: !self.is_backward, ..self }
    }

    /// Returns the positions in a triple at which a step starts and ends.
    fn positions(self) -> (usize, usize) {
        if self.is_backward { (2, 0) } else { (0, 2) }
    }
}

impl Evaluator<'_> {
    pub(super) fn path(
        &self,
        pattern: &PathPattern,
        row: &mut Row,
        context: Context<'_>,
        out: Receiver<'_>,
    ) -> Result<()> {
        let graph = &row.cells[GRAPH_SLOT].clone().expect("the caller has chosen a graph");
        let values = pattern.ends.each_ref().map(|it| it.value(&row.cells).cloned());
        let is_constant = pattern.ends.each_ref().map(|it| it.value(context.substituted).is_some());
        // A search from a constant is the same for all rows.
        let is_backward =
            values[1].is_some() && (values[0].is_none() || is_constant == [false, true]);
        let (search, from, to) =
            (Search { graph, is_backward }, usize::from(is_backward), usize::from(!is_backward));
        let mut search_from = |start: &Term, may_be_foreign: bool| {
            let reached = self.search(pattern, start, search)?;
            // Between two variables, an empty path connects only the nodes of the graph. A join can supply any other term.
            if may_be_foreign && reached.items.len() == 1 && !self.is_node(start, graph)? {
                return Ok(());
            }
            let mut emit = |end: &Term| {
                let ends = [(from, start), (to, end)].into_iter();
                self.meter.check()?;
                row.with(ends.filter_map(|(at, term)| Some((pattern.ends[at].slot()?, term))), out)
            };
            match &values[to] {
                Some(end) => reached.items.get(end).map_or(Ok(()), emit),
                None => reached.items.iter().try_for_each(&mut emit),
            }
        };
        if let Some(start) = &values[from] {
            return search_from(start, is_constant == [false; 2] && pattern.path.can_be_empty());
        }
        let mut starts = Nodes::new(self.meter);
        let mut visit = |it: &Term| if starts.add(it)? { search_from(it, false) } else { Ok(()) };
        if pattern.path.can_be_empty() {
            self.read(&[None, None, None, Some(graph.clone())], &mut |cells| {
                [&cells[0], &cells[2]].into_iter().flatten().try_for_each(&mut visit)
            })
        } else {
            self.starts(&pattern.path, search, &mut visit)
        }
    }

    fn search(&self, pattern: &PathPattern, start: &Term, search: Search<'_>) -> Result<Rc<Nodes>> {
        let key = ([search.graph.clone(), start.clone()], search.is_backward);
        let reached = match pattern.recent.take() {
            Some((recent, reached)) if recent == key => reached,
            _ => {
                let mut reached = Nodes::new(self.meter);
                self.reach(&pattern.path, &[start], search, &mut reached)?;
                Rc::new(reached)
            }
        };
        pattern.recent.replace(Some((key, Rc::clone(&reached))));
        Ok(reached)
    }

    /// Adds the nodes to which a path leads from any of the given ones.
    fn reach(
        &self,
        path: &Path,
        from: &[&Term],
        search: Search<'_>,
        reached: &mut Nodes,
    ) -> Result<()> {
        self.meter.check()?;
        match path {
            _ if from.is_empty() => Ok(()),
            Path::Link(scan) => self.follow((scan, &[]), from, search, reached),
            Path::Negated(scan, excluded) => self.follow((scan, excluded), from, search, reached),
            Path::Inverse(path) => self.reach(path, from, search.reversed(), reached),
            Path::Alternative(paths) => {
                paths.iter().try_for_each(|it| self.reach(it, from, search, reached))
            }
            Path::Sequence(paths) => {
                let mut current = Nodes::new(self.meter);
                from.iter().try_for_each(|it| current.add(it).map(drop))?;
                for step in 0..paths.len() {
                    let path =
                        &paths[if search.is_backward { paths.len() - 1 - step } else { step }];
                    let before = std::mem::replace(&mut current, Nodes::new(self.meter));
                    self.reach(
                        path,
                        &before.items.iter().collect::<Vec<_>>(),
                        search,
                        &mut current,
                    )?;
                }
                current.items.iter().try_for_each(|it| reached.add(it).map(drop))
            }
            Path::Repeat { path, is_optional, is_unbounded } => {
                let mut found = Nodes::new(self.meter);
                from.iter().filter(|_| *is_optional).try_for_each(|it| found.add(it).map(drop))?;
                let mut expanded = found.items.len();
                self.reach(path, from, search, &mut found)?;
                while *is_unbounded && expanded < found.items.len() {
                    let frontier: Vec<_> = found.items[expanded..].iter().cloned().collect();
                    expanded = found.items.len();
                    self.reach(path, &frontier.iter().collect::<Vec<_>>(), search, &mut found)?;
                }
                if reached.items.is_empty() {
                    *reached = found;
                    return Ok(());
                }
                found.items.iter().try_for_each(|it| reached.add(it).map(drop))
            }
        }
    }

    /// Follows the triples of a scan, except those with an excluded predicate.
    fn follow(
        &self,
        (scan, excluded): (&Scan, &[Term]),
        from: &[&Term],
        search: Search<'_>,
        reached: &mut Nodes,
    ) -> Result<()> {
        let (start, end) = search.positions();
        let mut wanted = [None, scan.constants[1].clone(), None, Some(search.graph.clone())];
        from.iter().try_for_each(|node| {
            self.meter.check()?;
            wanted[start] = Some((*node).clone());
            self.lookup(scan, &wanted, &mut |cells| {
                let is_excluded = cells[1].as_ref().is_some_and(|it| excluded.contains(it));
                cells[end]
                    .iter()
                    .filter(|_| !is_excluded)
                    .try_for_each(|it| reached.add(it).map(drop))
            })
        })
    }

    /// Visits at least the nodes at which the first step of a path can start.
    fn starts(
        &self,
        path: &Path,
        search: Search<'_>,
        visit: &mut dyn FnMut(&Term) -> Result<()>,
    ) -> Result<()> {
        match path {
            Path::Link(scan) | Path::Negated(scan, _) => {
                let wanted = [None, scan.constants[1].clone(), None, Some(search.graph.clone())];
                self.read(&wanted, &mut |cells| {
                    cells[search.positions().0].iter().try_for_each(&mut *visit)
                })
            }
            Path::Inverse(path) => self.starts(path, search.reversed(), visit),
            Path::Repeat { path, .. } => self.starts(path, search, visit),
            Path::Alternative(paths) => {
                paths.iter().try_for_each(|it| self.starts(it, search, visit))
            }
            Path::Sequence(paths) => {
                let mut paths: Vec<_> = paths.iter().collect();
                if search.is_backward {
                    paths.reverse();
                }
                let optional = paths.iter().take_while(|it| it.can_be_empty()).count();
                paths.iter().take(optional + 1).try_for_each(|it| self.starts(it, search, visit))
            }
        }
    }

    /// Returns whether a term is a subject or an object in a graph.
    fn is_node(&self, term: &Term, graph: &Term) -> Result<bool> {
        until(|stop| {
            self.dataset.triples([Some(term), None, None], Some(graph), &mut |_| stop())?;
            self.dataset.triples([None, None, Some(term)], Some(graph), &mut |_| stop())
        })
    }
}
