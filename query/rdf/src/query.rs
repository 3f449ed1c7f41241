//! Evaluates queries, and returns their results as rows or in a standard format.

use std::io::Write;
use std::rc::Rc;

use oxrdfio::{RdfFormat, RdfSerializer};
use sparesults::{QueryResultsFormat, QueryResultsSerializer};
use spareval::{QueryEvaluator, QueryResults};
use spargebra::Query;

use crate::correct::correct;
use crate::dataset::Dataset;
use crate::term::encode;
use crate::{Budget, Error, Request, Result, Store};

/// Returns the names of the columns that [`select`] returns.
///
/// # Errors
/// Fails if the query is invalid.
pub fn columns(request: &Request, budget: &Budget) -> Result<Vec<String>> {
    budget.run(|_| {
        let mut names = Vec::new();
        match request.query()? {
            Query::Select { pattern, .. } => {
                pattern.on_in_scope_variable(|it| names.push(it.as_str().to_owned()));
            }
            Query::Ask { .. } => names.push("result".to_owned()),
            _ => names.extend(["s", "p", "o"].map(str::to_owned)),
        }
        Ok(names)
    })
}

fn evaluate(
    request: &Request,
    (store, budget): (Rc<dyn Store>, &Budget),
    receive: impl FnOnce(QueryResults<'_>) -> Result<()>,
) -> Result<()> {
    budget.run(|meter| {
        let mut query = request.query()?;
        let (Query::Select { pattern, dataset, .. }
        | Query::Construct { pattern, dataset, .. }
        | Query::Describe { pattern, dataset, .. }
        | Query::Ask { pattern, dataset, .. }) = &mut query;
        correct(pattern, dataset.as_ref(), &*store)?;
        let dataset = Dataset { store, meter: Rc::clone(meter) };
        receive(QueryEvaluator::new().prepare(&query).execute(dataset)?)
    })
}

/// Passes each row of a result to `receive`. A value is the text of a term, without its datatype.
///
/// # Errors
/// Fails if the query or `receive` does.
pub fn select(
    request: &Request,
    store: Rc<dyn Store>,
    budget: &Budget,
    mut receive: impl FnMut(Vec<Option<String>>) -> Result<()>,
) -> Result<()> {
    evaluate(request, (store, budget), |results| match results {
        QueryResults::Boolean(value) => receive(vec![Some(value.to_string())]),
        QueryResults::Solutions(mut solutions) => solutions.try_for_each(|solution| {
            receive(solution?.values().iter().map(|it| Some(encode(it.clone()?).0)).collect())
        }),
        QueryResults::Graph(mut triples) => triples.try_for_each(|triple| {
            let triple = triple?;
            let terms = [triple.subject.into(), triple.predicate.into(), triple.object];
            receive(terms.map(|it| Some(encode(it).0)).into())
        }),
    })
}

/// Writes a result in the first of the `accepted` media types that suits the query. `begin` receives that type first.
///
/// # Errors
/// Fails if the query or `out` does, or if no media type suits.
pub fn write_result(
    request: &Request,
    (store, budget): (Rc<dyn Store>, &Budget),
    accepted: &[String],
    begin: impl FnOnce(&str) -> std::io::Result<()>,
    out: impl Write,
) -> Result<()> {
    let unacceptable =
        || Error::Unsupported(format!("a result of this query as {}", accepted.join(", ")));
    let for_solutions = || {
        choose(accepted, QueryResultsFormat::Json, QueryResultsFormat::from_media_type)
            .ok_or_else(unacceptable)
    };
    evaluate(request, (store, budget), |results| match results {
        QueryResults::Boolean(value) => {
            let format = for_solutions()?;
            begin(format.media_type())?;
            QueryResultsSerializer::from_format(format).serialize_boolean_to_writer(out, value)?;
            Ok(())
        }
        QueryResults::Solutions(solutions) => {
            let (format, variables) = (for_solutions()?, solutions.variables().to_vec());
            begin(format.media_type())?;
            let mut serializer = QueryResultsSerializer::from_format(format)
                .serialize_solutions_to_writer(out, variables)?;
            for solution in solutions {
                serializer.serialize(&solution?)?;
            }
            Ok(serializer.finish().map(drop)?)
        }
        QueryResults::Graph(triples) => {
            let format = choose(accepted, RdfFormat::Turtle, RdfFormat::from_media_type)
                .ok_or_else(unacceptable)?;
            begin(format.media_type())?;
            let mut serializer = RdfSerializer::from_format(format).for_writer(out);
            for triple in triples {
                serializer.serialize_triple(&triple?)?;
            }
            Ok(serializer.finish().map(drop)?)
        }
    })
}

fn choose<F: Copy>(accepted: &[String], default: F, find: fn(&str) -> Option<F>) -> Option<F> {
    accepted.iter().find_map(|it| if it == "*/*" { Some(default) } else { find(it) })
}
