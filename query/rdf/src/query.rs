//! Runs queries, and returns their results as rows or in a standard format.

use std::io::Write;
use std::rc::Rc;

use crate::algebra::{Operand, Template};
use crate::budget::{Meter, until, with_stack};
use crate::dataset::{Dataset, QuadVisitor};
use crate::dump::QuadSerializer;
use crate::evaluation::Evaluator;
use crate::format::negotiate;
use crate::results::{SolutionSerializer, write_boolean};
use crate::syntax::query::{Form, Query};
use crate::term::{OrderedSet, Term, quad_of};
use crate::{Environment, Request, Result, Store, format, results};

/// A query on a store.
struct Execution<'a> {
    query: &'a Query,
    evaluator: Evaluator<'a>,
    meter: &'a Rc<Meter>,
}

/// Returns the names of the columns that [`select`] returns.
///
/// # Errors
/// Fails if the query is invalid.
pub fn columns(request: &Request, environment: Environment) -> Result<Vec<String>> {
    with_stack(|| {
        Ok(match Query::parse(request, &Meter::new(environment))?.form {
            Form::Select(names) => names,
            Form::Ask => vec!["result".to_owned()],
            Form::Construct(_) | Form::Describe(_) => ["s", "p", "o"].map(str::to_owned).into(),
        })
    })
}

/// Passes each row of a result to `receive`. A value is the text of a term, without its datatype.
///
/// # Errors
/// Fails if the query or `receive` does.
pub fn select(
    request: &Request,
    store: &dyn Store,
    environment: Environment,
    mut receive: impl FnMut(&mut dyn Iterator<Item = Option<&str>>) -> Result<()>,
) -> Result<()> {
    run(request, store, environment, |execution| match execution.query.form {
        Form::Select(_) => execution.evaluator.select(&execution.query.select, &mut |cells| {
            receive(&mut cells.iter().map(|it| it.as_ref().map(Term::text)))
        }),
        Form::Ask => {
            receive(&mut [Some(if execution.ask()? { "true" } else { "false" })].into_iter())
        }
        _ => execution.triples(&mut |quad| receive(&mut quad.into_iter().take(3).map(Some))),
    })
}

/// Writes a result in the first of the `accepted` media ranges that suits the query. `begin` receives the media type first.
///
/// # Errors
/// Fails if the query or `out` does, or if no media type suits. The output may then be incomplete.
pub fn write_result(
    request: &Request,
    store: &dyn Store,
    environment: Environment,
    (accepted, begin): (&[String], impl FnOnce(&str) -> Result<()>),
    out: impl Write,
) -> Result<()> {
    run(request, store, environment, |execution| {
        if let Form::Construct(_) | Form::Describe(_) = execution.query.form {
            let (media_type, format) = negotiate(accepted, &format::MEDIA_TYPES)?;
            begin(media_type)?;
            let mut serializer = QuadSerializer::new(out, format)?;
            execution.triples(&mut |quad| serializer.write(quad))?;
            return serializer.finish();
        }
        let (media_type, format) = negotiate(accepted, &results::MEDIA_TYPES)?;
        begin(media_type)?;
        let Form::Select(names) = &execution.query.form else {
            return write_boolean(out, format, execution.ask()?);
        };
        let mut serializer = SolutionSerializer::new(out, format, names)?;
        execution
            .evaluator
            .select(&execution.query.select, &mut |cells| serializer.write(cells))?;
        serializer.finish()
    })
}

fn run(
    request: &Request,
    store: &dyn Store,
    environment: Environment,
    work: impl FnOnce(&Execution<'_>) -> Result<()>,
) -> Result<()> {
    with_stack(|| {
        let meter = &Meter::new(environment);
        let query = &Query::parse(request, meter)?;
        let evaluator =
            Evaluator::new(Dataset::new(store, &query.graphs, meter), query.base.as_ref());
        work(&Execution { query, evaluator, meter })
    })
}

impl Execution<'_> {
    fn ask(&self) -> Result<bool> {
        until(|stop| self.evaluator.select(&self.query.select, &mut |_| stop()))
    }

    /// Visits each triple of the result of `CONSTRUCT` or `DESCRIBE` once.
    fn triples(&self, visit: QuadVisitor<'_>) -> Result<()> {
        match &self.query.form {
            Form::Construct(templates) => self.construct(templates, visit),
            Form::Describe(resources) => self.describe(resources, visit),
            Form::Select(_) | Form::Ask => Ok(()),
        }
    }

    fn construct(&self, templates: &[Template], visit: QuadVisitor<'_>) -> Result<()> {
        let mut seen = OrderedSet::<[Term; 3]>::new(self.meter);
        self.evaluator.select(&self.query.select, &mut |cells| {
            let serial = self.meter.next_serial();
            let blank_node = |label: &str| self.meter.blank_node(serial, label);
            for triple in templates.iter().filter_map(|it| it.instantiate(cells, blank_node)) {
                if seen.add(&triple)? {
                    visit(quad_of(&triple, ""))?;
                }
            }
            Ok(())
        })
    }

    /// Visits the triples of the default graph whose subject is a described resource, or a blank node that they lead to.
    fn describe(&self, resources: &[Operand], visit: QuadVisitor<'_>) -> Result<()> {
        let (mut subjects, mut next) = (OrderedSet::<Term>::new(self.meter), 0);
        let mut add = |term: &Term| subjects.add(term).map(drop);
        resources.iter().filter_map(Operand::constant).try_for_each(&mut add)?;
        self.evaluator.select(&self.query.select, &mut |cells| {
            resources.iter().filter_map(|it| it.value(cells)).try_for_each(&mut add)
        })?;
        while let Some(subject) = subjects.items.get_index(next).cloned() {
            next += 1;
            let (pattern, graph) = ([Some(&subject), None, None], Term::default());
            self.evaluator.dataset.triples(pattern, Some(&graph), &mut |[
                s,
                p,
                o,
                datatype,
                _,
            ]| {
                if datatype.is_empty() && o.starts_with("_:") {
                    subjects.add(&Term::resource(o))?;
                }
                visit([s, p, o, datatype, ""])
            })?;
        }
        Ok(())
    }
}
