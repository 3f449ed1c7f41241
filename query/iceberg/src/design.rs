//! The choices that a table keeps for its whole life: which rows it has of a log, and how they are partitioned.

use chrono::{DateTime, Datelike as _};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The column by which a table can be partitioned. Its type never changes, so it keeps its field id.
pub const TIME_COLUMN: &str = "_time";

/// The id of the only partition field. The specification starts these ids at 1000.
pub(crate) const PARTITION_FIELD_ID: u32 = 1000;

const HOUR_US: i64 = 3_600_000_000;

/// The design of a table. That of a database table is the default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Design {
    /// The meaning of a record.
    pub mode: Mode,
    /// The transform of [`TIME_COLUMN`] that partitions the table, if any.
    pub period: Option<Period>,
}

/// The effect of a record on a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Mode {
    /// It adds a row.
    #[default]
    Append,
    /// It replaces the row with its key. A tombstone deletes that row.
    Upsert,
    /// It is a change event of Debezium, whose field `after` replaces the row with its key.
    Debezium,
}

/// A transform of a timestamp to the number of whole periods since 1970, in UTC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[expect(missing_docs, reason = "the variants are Iceberg's transforms of the same names")]
pub enum Period {
    Hour,
    Day,
    Month,
    Year,
}

impl Period {
    /// Returns the number of the period that contains a time, or `None` if Iceberg has no such number.
    #[must_use]
    pub fn of(self, time_us: i64) -> Option<i32> {
        let date = || DateTime::from_timestamp_micros(time_us);
        match self {
            Self::Hour => time_us.div_euclid(HOUR_US).try_into().ok(),
            Self::Day => time_us.div_euclid(24 * HOUR_US).try_into().ok(),
            Self::Month => date().map(|it| (it.year() - 1970) * 12 + it.month0().cast_signed()),
            Self::Year => date().map(|it| it.year() - 1970),
        }
    }

    pub(crate) fn field_name(self) -> String {
        format!("{TIME_COLUMN}_{self:?}").to_lowercase()
    }

    pub(crate) fn avro_type(self) -> Value {
        if self == Self::Day {
            json!({ "type": "int", "logicalType": "date" })
        } else {
            json!("int")
        }
    }
}
