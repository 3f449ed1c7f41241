//! Selects the date or timestamp type that holds the cells of a column.

use chrono::Utc;
use datafusion::arrow::compute::kernels::cast_utils::string_to_datetime;
use pyralog_values::Type;

use crate::file::cells::starts_with_date;

/// The forms that some cells have.
#[derive(Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "a column can have any of the forms")]
pub(super) struct TimeForms {
    has_times: bool,
    has_offsets: bool,
    has_nanoseconds: bool,
    /// Whether a time is outside the range of timestamps with nanoseconds.
    has_distant_years: bool,
    pub(super) has_other_text: bool,
}

impl TimeForms {
    /// Returns the form of a cell, without checking that it is a valid time.
    pub(super) fn of(cell: &str) -> Self {
        let mut forms = Self::default();
        forms.add_shape(cell);
        forms
    }

    pub(super) fn add(&mut self, cell: &str) {
        self.add_shape(cell);
        match string_to_datetime(&Utc, cell) {
            Ok(time) => self.has_distant_years |= time.timestamp_nanos_opt().is_none(),
            Err(_) => self.has_other_text = true,
        }
    }

    fn add_shape(&mut self, cell: &str) {
        match starts_with_date(cell.as_bytes()).then(|| &cell.as_bytes()["YYYY-MM-DD".len()..]) {
            Some([]) => {}
            Some([_, _, _, b':', _, _, b':', _, _, rest @ ..]) => {
                let fraction =
                    rest.iter().take_while(|it| **it == b'.' || it.is_ascii_digit()).count();
                self.has_times = true;
                self.has_nanoseconds |=
                    rest[..fraction].iter().skip(".000000".len()).any(|it| *it != b'0');
                self.has_offsets |= fraction < rest.len();
            }
            _ => self.has_other_text = true,
        }
    }

    pub(super) fn sql_type(&self) -> Option<Type> {
        let own = match (self.has_times, self.has_nanoseconds, self.has_offsets) {
            (false, ..) => Type::Date,
            (_, true, has_zone) => Type::Nanoseconds { has_zone },
            (.., true) => Type::TimestampTz,
            (.., false) => Type::Timestamp,
        };
        self.fit(&own).then_some(own)
    }

    /// Returns whether a type holds the cells without a change.
    pub(super) fn fit(&self, to: &Type) -> bool {
        !self.has_other_text
            && match to {
                Type::Nanoseconds { has_zone } => {
                    !self.has_distant_years && (*has_zone || !self.has_offsets)
                }
                Type::TimestampTz => !self.has_nanoseconds,
                Type::Timestamp => !self.has_nanoseconds && !self.has_offsets,
                _ => !self.has_times,
            }
    }
}
