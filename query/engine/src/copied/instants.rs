//! The earliest and the latest time in each field of timestamps of a copy. Parquet's own statistics only order their text.

use std::cmp::Ordering;
use std::ops::Range;

use datafusion::arrow::array::{ArrayRef, AsArray as _, RecordBatch};
use pyralog_values::Type;
use pyralog_values::time::{Zone, text_instant};
use serde::{Deserialize, Serialize};

use crate::bounds::FieldTimes;

/// The key of the metadata in which a copy stores its [`Instants`].
pub(crate) const INSTANTS_KEY: &str = "pyralog.instants";

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Instants(Vec<FieldInstants>);

#[derive(Debug, Serialize, Deserialize)]
struct FieldInstants {
    path: Vec<String>,
    /// Microseconds since 1970, if a time without an offset is in UTC.
    times: Range<i64>,
    has_local_times: bool,
    /// Whether a row has null, or text that is not a time.
    has_others: bool,
}

impl Instants {
    /// Adds the rows of a copy that is being written.
    pub(crate) fn extend(&mut self, rows: &RecordBatch) {
        for (field, column) in rows.schema_ref().fields().iter().zip(rows.columns()) {
            self.add(vec![field.name().clone()], &Type::of_field(field), column);
        }
    }

    fn add(&mut self, path: Vec<String>, sql_type: &Type, column: &ArrayRef) {
        if let (Type::Record(fields), Some(columns)) = (sql_type, column.as_struct_opt()) {
            for ((name, sql_type), column) in fields.iter().zip(columns.columns()) {
                self.add([&path[..], std::slice::from_ref(name)].concat(), sql_type, column);
            }
        } else if let (Type::TimestampText, Some(texts)) = (sql_type, column.as_string_view_opt()) {
            let known = self.0.iter().position(|it| it.path == path).unwrap_or_else(|| {
                let times = Range { start: i64::MAX, end: i64::MIN };
                self.0.push(FieldInstants {
                    path,
                    times,
                    has_local_times: false,
                    has_others: false,
                });
                self.0.len() - 1
            });
            texts.iter().for_each(|it| self.0[known].add(it.unwrap_or_default()));
        }
    }

    /// Returns whether every row has a time in the column at `path`.
    pub(crate) fn are_complete(&self, path: &[String]) -> bool {
        self.0.iter().any(|it| it.path == path && !it.has_others)
    }

    /// Returns the earliest and the latest microsecond in the column at `path`, if every row has a time with an offset.
    pub(crate) fn extremes(&self, path: &[String]) -> Option<(i64, i64)> {
        let own =
            self.0.iter().find(|it| it.path == path && !it.has_others && !it.has_local_times)?;
        Some((own.times.start, own.times.end - 1))
    }

    /// Returns whether all times in the column at `path` are before or after those that a query requires, or else `Equal`.
    pub(crate) fn compare(&self, path: &[String], wanted: &FieldTimes) -> Ordering {
        let Some(own) = self.0.iter().find(|it| it.path == path) else { return Ordering::Equal };
        let margin = if own.has_local_times { wanted.offset_us_max } else { 0 };
        if own.times.end.saturating_add(margin) <= wanted.times.start {
            Ordering::Less
        } else if wanted.times.end <= own.times.start.saturating_sub(margin) {
            Ordering::Greater
        } else {
            Ordering::Equal
        }
    }
}

impl FieldInstants {
    fn add(&mut self, text: &str) {
        let Some(ns) = text_instant(text, Zone::UTC) else {
            self.has_others = true;
            return;
        };
        self.has_local_times = self.has_local_times
            || !text.ends_with('Z') && text_instant(text, Zone::fixed(1_000_000)) != Some(ns);
        let us = i64::try_from(ns.div_euclid(1000)).expect("a year has four digits");
        self.times = self.times.start.min(us)..self.times.end.max(us + 1);
    }
}
