//! Executes a planned change on batches of rows.

use pyralog_sql::Parameter;
use pyralog_values::{Environment, Type};
use std::collections::HashSet;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, Int64Array, RecordBatch};
use datafusion::arrow::datatypes::SchemaRef;
use pyralog_engine::failure::Failure;
use pyralog_engine::session::Sink;

use crate::catalog::Fill;
use crate::cell::Bytes;
use crate::change::{Action, Change, Upsert, Value, check_width, check_writable};
use crate::error::{Result, arrow, fail, storage, too_large};
use crate::expression::Inputs;
use crate::limits::{PENDING_REFERENCES_MAX, RETURNED_BYTES_MAX};
use crate::writer::Writer;

/// The result of a statement that has not been written to a sink.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The start of `PostgreSQL`'s command tag, such as `UPDATE`.
    pub command: &'static str,
    /// The number of affected rows, for the statements that have one.
    pub count: Option<u64>,
    /// The returned rows.
    pub rows: Option<(SchemaRef, Vec<RecordBatch>)>,
}

/// A change in progress. As a sink, it receives the result of the change's query.
pub(crate) struct Execution<'a> {
    change: &'a Change,
    writer: Writer<'a>,
    parameters: &'a [Parameter],
    /// Whether the statement lists the inserted columns.
    pub(crate) has_column_list: bool,
    /// The keys of the changed rows, if the statement can reach a row twice.
    pub(crate) seen: Option<HashSet<Bytes>>,
    count: u64,
    returned: (Vec<RecordBatch>, usize),
}

impl Outcome {
    pub(crate) fn done(command: &'static str) -> Self {
        Self { command, ..Self::default() }
    }

    pub(crate) fn table(command: &'static str, batch: RecordBatch) -> Self {
        Self {
            command,
            count: Some(batch.num_rows() as u64),
            rows: Some((batch.schema(), vec![batch])),
        }
    }

    /// Returns `PostgreSQL`'s command tag.
    #[must_use]
    pub fn tag(&self) -> String {
        self.count
            .map_or_else(|| self.command.to_owned(), |count| format!("{} {count}", self.command))
    }

    /// Makes the number of affected rows the result, if the statement has returned no other.
    #[must_use]
    pub fn with_count_as_row(self) -> Self {
        let count = self.count.filter(|_| self.rows.is_none());
        let batch = count.and_then(|it| {
            RecordBatch::try_from_iter([(
                "count",
                Arc::new(Int64Array::from(vec![it.cast_signed()])) as ArrayRef,
            )])
            .ok()
        });
        batch.map_or(self, |batch| Self::table("", batch))
    }

    /// Writes the returned rows, or else a result without columns.
    ///
    /// # Errors
    /// Fails if the sink does.
    pub fn write(self, sink: &mut dyn Sink) -> Result<()> {
        let (schema, batches) = self.rows.unwrap_or_else(|| {
            (Arc::new(datafusion::arrow::datatypes::Schema::empty()), Vec::new())
        });
        sink.begin(&schema)?;
        batches.iter().try_for_each(|batch| sink.write(batch))?;
        sink.end()
    }
}

impl<'a> Execution<'a> {
    pub(crate) fn new(change: &'a Change, writer: Writer<'a>, parameters: &'a [Parameter]) -> Self {
        let seen =
            matches!(&change.action, Action::Insert(_, Some(it)) if !it.assignments.is_empty())
                .then(HashSet::new);
        Self {
            change,
            writer,
            parameters,
            has_column_list: false,

            seen,
            count: 0,
            returned: Default::default(),
        }
    }

    fn inputs<'r>(&'r self, rows: &'r [Bytes]) -> Inputs<'r> {
        Inputs { parameters: self.parameters, ..self.writer.inputs().on(rows) }
    }

    /// Evaluates assignments. `queried` has the columns of the query.
    fn evaluate<'v>(
        &self,
        assignments: impl Iterator<Item = (usize, &'v Value)>,
        inputs: Inputs<'_>,
        queried: &[ArrayRef],
    ) -> Result<Vec<(usize, ArrayRef)>> {
        let table = &self.change.table;
        let assignments =
            assignments.filter(|(slot, _)| table.columns[*slot].fill != Fill::Version);
        let evaluate = |(slot, value): (usize, &Value)| match value {
            Value::Default => {
                self.writer.defaults(table, slot, inputs.rows[0].len()).map(|it| (slot, it))
            }
            Value::Planned(expression) => {
                expression.assign(table, slot, inputs).map(|it| (slot, it))
            }
            Value::Queried(position) => Ok((slot, Arc::clone(&queried[*position]))),
        };
        assignments.map(evaluate).collect()
    }

    /// Inserts the rows of `VALUES`.
    pub(crate) fn insert_values(&mut self) -> Result<()> {
        let Action::Insert(slots, _) = &self.change.action else { return Ok(()) };
        let (mut rows, one) = (Vec::new(), [Bytes::empty()]);
        for row in &self.change.values {
            let values = self.evaluate(slots.iter().copied().zip(row), self.inputs(&one), &[])?;
            rows.extend(self.writer.new_rows(&self.change.table, values, 1)?);
        }
        self.insert(rows)
    }

    /// Inserts rows that have these texts in the first of the listed columns.
    pub(crate) fn insert_texts(&mut self, columns: &[ArrayRef], count: usize) -> Result<()> {
        let rows = self.new_rows(columns, count)?;
        self.insert(rows)
    }

    /// Returns the position of the row whose values made [`Self::insert_texts`] fail, if a single row did.
    pub(crate) fn find_invalid(
        &mut self,
        columns: &[ArrayRef],
        failure: &Failure,
    ) -> Option<usize> {
        (0..columns.first()?.len()).find(|at| {
            let row: Vec<_> = columns.iter().map(|it| it.slice(*at, 1)).collect();
            self.new_rows(&row, 1).is_err_and(|it| it.message() == failure.message())
        })
    }

    fn new_rows(&mut self, columns: &[ArrayRef], count: usize) -> Result<Vec<Bytes>> {
        let Action::Insert(slots, _) = &self.change.action else { return Ok(Vec::new()) };
        let environment = Environment {
            now_us: Some(self.writer.transaction.time_us),
            ..self.writer.planner.environment
        };
        let assign = |slot, texts| {
            self.change.table.assign(slot, Arc::clone(texts), &Type::Unknown, &environment)
        };
        let values =
            slots.iter().zip(columns).map(|(slot, texts)| Ok((*slot, assign(*slot, texts)?)));
        let values = values.collect::<Result<_>>()?;
        self.writer.new_rows(&self.change.table, values, count)
    }

    fn insert(&mut self, mut rows: Vec<Bytes>) -> Result<()> {
        if let Action::Insert(_, Some(upsert)) = &self.change.action {
            rows = rows
                .into_iter()
                .filter_map(|row| self.upsert(upsert, row).transpose())
                .collect::<Result<_>>()?;
        } else {
            self.writer.insert(&self.change.table, &rows)?;
        }
        self.report(&rows)
    }

    /// Inserts a row or handles its conflict. Returns the row that was written.
    fn upsert(&mut self, upsert: &Upsert, proposed: Bytes) -> Result<Option<Bytes>> {
        let table = &self.change.table;
        let mut duplicates = upsert
            .indexes
            .iter()
            .map(|index| self.writer.duplicate(table, &table.indexes[*index], &proposed));
        let (old, new) = match duplicates.find_map(Result::transpose).transpose()? {
            None => (None, proposed),
            Some(_) if upsert.assignments.is_empty() => return Ok(None),
            Some((key, _)) if self.seen.as_ref().is_some_and(|seen| seen.contains(&key)) => {
                return Err(fail("21000", "ON CONFLICT DO UPDATE cannot change a row twice"));
            }
            Some((_, old)) => {
                let rows = [old, proposed];
                let inputs = Inputs { rows: [&rows[..1], &rows[1..]], ..self.inputs(&[]) };
                if let Some(condition) = &upsert.condition
                    && condition.test(inputs)?.true_count() == 0
                {
                    return Ok(None);
                }
                let values = self.evaluate(
                    upsert.assignments.iter().map(|(slot, it)| (*slot, it)),
                    inputs,
                    &[],
                )?;
                (
                    Some(rows[0].clone()),
                    self.writer.changed_rows(table, &rows[..1], values)?.swap_remove(0),
                )
            }
        };
        self.writer.replace(table, old.as_ref(), Some(&new))?;
        self.is_first(table.primary().key(&new, table).into())?;
        Ok(Some(new))
    }

    /// Returns whether the statement reaches a row for the first time.
    fn is_first(&mut self, key: Bytes) -> Result<bool> {
        match &mut self.seen {
            Some(seen) if seen.len() >= PENDING_REFERENCES_MAX => Err(too_large(format!(
                "a statement with FROM, USING or DO UPDATE can change {PENDING_REFERENCES_MAX} rows"
            ))),
            seen => Ok(seen.as_mut().is_none_or(|seen| seen.insert(key))),
        }
    }

    /// Updates or deletes rows.
    pub(crate) fn modify(&mut self, old: &[Bytes], queried: &[ArrayRef]) -> Result<()> {
        let table = &self.change.table;
        let new = match &self.change.action {
            Action::Update(assignments) if !old.is_empty() => {
                let values = self.evaluate(
                    assignments.iter().map(|(slot, it)| (*slot, it)),
                    self.inputs(old),
                    queried,
                )?;
                Some(self.writer.changed_rows(table, old, values)?)
            }
            _ => None,
        };
        for (index, row) in old.iter().enumerate() {
            self.writer.replace(table, Some(row), new.as_ref().map(|new| &new[index]))?;
        }
        self.report(new.as_deref().unwrap_or(old))
    }

    fn report(&mut self, rows: &[Bytes]) -> Result<()> {
        self.count += rows.len() as u64;
        let Some(returning) = self.change.returning.as_ref().filter(|_| !rows.is_empty()) else {
            return Ok(());
        };
        let batch = returning.evaluate(self.inputs(rows))?;
        self.returned.1 += batch.get_array_memory_size();
        self.returned.0.push(batch);
        if self.returned.1 > RETURNED_BYTES_MAX {
            return Err(too_large(format!(
                "RETURNING can return {} MiB",
                RETURNED_BYTES_MAX >> 20
            )));
        }
        Ok(())
    }

    /// Checks the constants that are assigned to columns, which must be valid even if the statement changes no row.
    fn check_constants(&self) -> Result<()> {
        let assignments = match &self.change.action {
            Action::Update(assignments) if self.count == 0 => assignments,
            Action::Insert(_, Some(upsert)) => &upsert.assignments,
            _ => return Ok(()),
        };
        let one = [Bytes::empty()];
        for (slot, value) in assignments {
            if let Value::Planned(value) = value
                && value.slots().next().is_none()
                && !value.is_volatile()
            {
                value.assign(&self.change.table, *slot, self.inputs(&one))?;
            }
        }
        Ok(())
    }

    pub(crate) fn finish(self) -> Result<Outcome> {
        self.check_constants()?;
        self.writer.finish()?;
        let command = match self.change.action {
            Action::Insert(..) => "INSERT 0",
            Action::Update(_) => "UPDATE",
            Action::Delete => "DELETE",
        };
        let rows =
            self.change.returning.as_ref().map(|it| (Arc::clone(&it.schema), self.returned.0));
        Ok(Outcome { command, count: Some(self.count), rows })
    }
}

impl Sink for Execution<'_> {
    fn begin(&mut self, schema: &SchemaRef) -> Result<()> {
        let Action::Insert(slots, _) = &self.change.action else { return Ok(()) };
        check_width(slots, self.has_column_list, schema.fields().len())?;
        slots
            .iter()
            .take(schema.fields().len())
            .try_for_each(|slot| check_writable(&self.change.table, *slot))
    }

    fn write(&mut self, batch: &RecordBatch) -> Result<()> {
        if let Action::Insert(slots, _) = &self.change.action {
            let values = slots.iter().copied().zip(batch.columns().iter().cloned()).collect();
            let rows = self.writer.new_rows(&self.change.table, values, batch.num_rows())?;
            return self.insert(rows);
        }
        let keys = batch.column(0).as_binary::<i32>().iter().flatten();
        let are_first = keys.map(|key| self.is_first(key.into())).collect::<Result<Vec<_>>>()?;
        let batch = datafusion::arrow::compute::filter_record_batch(batch, &are_first.into())
            .map_err(arrow)?;
        let keys = batch.column(0).as_binary::<i32>().iter().flatten();
        let rows = keys.map(|key| {
            self.writer.transaction.peek(key)?.ok_or_else(|| storage("a scanned row is missing"))
        });
        self.modify(&rows.collect::<Result<Vec<_>>>()?, batch.columns())
    }
}
