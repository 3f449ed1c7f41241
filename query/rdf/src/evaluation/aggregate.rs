//! Groups solutions, and computes the set functions of SPARQL 1.1, section 18.5.1.

use std::cmp::Ordering;

use super::{Context, Evaluator, Receiver, Row};
use crate::Result;
use crate::algebra::{Aggregate, Group, Grouping, SetFunction};
use crate::budget::Charge;
use crate::term::{RowSet, Term};
use crate::value::number::{Number, Operator};
use crate::value::{Typed, Value, append};

/// The state of one aggregate in one group.
#[derive(Default)]
struct Accumulator {
    count: i64,
    state: State,
    /// The values so far, for `DISTINCT`.
    seen: Option<Box<RowSet>>,
}

#[derive(Default)]
enum State {
    #[default]
    Empty,
    Failed,
    Sum(Number),
    /// The term that `MIN`, `MAX` or `SAMPLE` returns, and its value.
    Chosen(Term, Typed),
    Text(String),
}

impl Evaluator<'_> {
    /// Returns a row with the keys and the aggregates of each group, in the order in which the groups first appear.
    pub(super) fn aggregate(
        &self,
        (pattern, grouping): (&Group, &Grouping),
        context: Context<'_>,
        out: Receiver<'_>,
    ) -> Result<()> {
        let (width, charge) = (grouping.aggregates.len(), self.meter.charge());
        let (mut groups, mut accumulators) = (RowSet::new(self.meter), Vec::new());
        let mut row = Row::new(context.substituted.to_vec());
        if grouping.keys.is_empty() {
            groups.add(&[])?;
            accumulators.resize_with(width, Accumulator::default);
        }
        self.group(pattern, &mut row, context, &mut |row| {
            let (position, is_new) = if grouping.keys.is_empty() {
                (0, false)
            } else {
                groups.add(&row.project(&grouping.keys))?
            };
            if is_new {
                charge.add(width * size_of::<Accumulator>())?;
                accumulators.resize_with((position + 1) * width, Accumulator::default);
            }
            for (aggregate, accumulator) in
                grouping.aggregates.iter().zip(&mut accumulators[position * width..])
            {
                let value = match &aggregate.argument {
                    Some(argument) => self.term(argument, row)?,
                    None => None,
                };
                if aggregate.is_distinct {
                    let seen =
                        accumulator.seen.get_or_insert_with(|| RowSet::new(self.meter).into());
                    let all = aggregate.argument.is_none().then(|| row.project(&grouping.named));
                    if !seen.add(all.as_deref().unwrap_or(std::slice::from_ref(&value)))?.1 {
                        continue;
                    }
                }
                accumulator.add(aggregate, value, &charge)?;
            }
            Ok(())
        })?;
        let slots =
            grouping.keys.iter().copied().chain(grouping.aggregates.iter().map(|it| it.result));
        let (slots, mut accumulators): (Vec<_>, _) = (slots.collect(), accumulators.into_iter());
        for keys in &groups.items {
            let results = grouping.aggregates.iter().zip(&mut accumulators);
            let results =
                results.map(|(it, accumulator)| accumulator.finish(&it.function, &charge));
            let cells: Vec<_> = keys.iter().cloned().chain(results).collect();
            self.meter.check()?;
            row.with_cells(&slots, &cells, out)?;
        }
        Ok(())
    }
}

impl Accumulator {
    /// Adds the value of the argument, which is `None` if that is unbound or an error.
    fn add(&mut self, aggregate: &Aggregate, term: Option<Term>, charge: &Charge) -> Result<()> {
        let (function, meter) = (&aggregate.function, &charge.meter);
        self.count += i64::from(term.is_some() || aggregate.argument.is_none());
        let typed = |term: &Term| Value::Term(term.clone()).typed(meter);
        self.state = match (function, std::mem::take(&mut self.state), term) {
            (SetFunction::Count, state, _)
            | (SetFunction::Sample, state @ State::Chosen(..), _)
            // An error sorts before every term, so it is the minimum but not the maximum.
            | (SetFunction::Sample | SetFunction::Max, state, None) => state,
            (_, State::Failed, _) | (_, _, None) => State::Failed,
            (SetFunction::Sum | SetFunction::Average, state, Some(term)) => {
                let sum = if let State::Sum(sum) = state { sum } else { Number::Small(0) };
                let sum = typed(&term).number().and_then(|it| sum.apply(Operator::Add, &it, meter));
                sum.map_or(State::Failed, State::Sum)
            }
            (SetFunction::Concat(_), _, Some(term)) if term.is_blank() => State::Failed,
            (SetFunction::Concat(separator), state, Some(term)) => {
                let mut text = if let State::Text(text) = state { text } else { String::new() };
                let separator = if self.count > 1 { separator.as_str() } else { "" };
                charge.add(separator.len() + term.text().len())?;
                append(&mut text, separator)?;
                append(&mut text, term.text())?;
                State::Text(text)
            }
            (_, state, Some(term)) => {
                let value = typed(&term);
                let better = if *function == SetFunction::Min { Ordering::Less } else { Ordering::Greater };
                match state {
                    State::Chosen(_, ref best) if value.sort_order(best) != better => state,
                    state => {
                        let before = if let State::Chosen(it, _) = state { it.bytes() } else { 0 };
                        charge.add(term.bytes().saturating_sub(before))?;
                        State::Chosen(term, value)
                    }
                }
            }
        };
        Ok(())
    }

    fn finish(self, function: &SetFunction, charge: &Charge) -> Option<Term> {
        let count = Number::Small(self.count);
        Some(match (function, self.state) {
            (SetFunction::Count, _) | (SetFunction::Sum | SetFunction::Average, State::Empty) => {
                count.term()
            }
            (SetFunction::Concat(_), State::Empty) => Term::string(""),
            (_, State::Empty | State::Failed) => return None,
            (SetFunction::Average, State::Sum(sum)) => {
                sum.apply(Operator::Divide, &count, &charge.meter)?.term()
            }
            (_, State::Sum(sum)) => sum.term(),
            (_, State::Chosen(term, _)) => term,
            (_, State::Text(text)) => Term::string(&text),
        })
    }
}
