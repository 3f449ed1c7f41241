//! `generate_series`, which includes its end, and `range`, which does not.

use std::cmp::Ordering;

use pyralog_values::limits::ARRAY_ELEMENTS_MAX;
use pyralog_values::time::{add_interval, interval_length, is_finite};
use pyralog_values::{Datum, Error, Numeric, Result, check_interrupt};

use super::{TIMESTAMPS, zone_of, zoned};
use crate::functions::Functions;
use crate::limits::INTERRUPT_ROWS;

pub(super) fn declare(all: &mut Functions) {
    for (name, includes_end) in [("generate_series", true), ("range", false)] {
        // Outside `FROM`, a range is an array.
        let result =
            |own: &str| if includes_end { format!("setof {own}") } else { format!("{own}[]") };
        for own in ["int4", "int8"] {
            all.row(&format!("{name}({own}, {own}, {own} = '1') {}", result(own)), move |row| {
                series(row[0].int(), &row[1].int(), row[2].int().cmp(&0), includes_end, |it| {
                    Ok(it.checked_add(row[2].int()))
                })
            });
        }
        all.row(&format!("{name}(int8) {}", result("int8")), move |row| {
            series(0, &row[0].int(), Ordering::Greater, includes_end, |it| Ok(it.checked_add(1)))
        });
        all.row(
            &format!("{name}(numeric, numeric, numeric = '1') {}", result("numeric")),
            move |row| {
                if !row.iter().all(|it| it.numeric().is_finite()) {
                    return Err(Error::new(
                        "22023",
                        "the bounds and the step of a series cannot be NaN or infinite",
                    ));
                }
                let step = row[2].numeric();
                series(
                    row[0].numeric().clone(),
                    row[1].numeric(),
                    step.cmp(&Numeric::from(0)),
                    includes_end,
                    |it| it.add(step).map(Some),
                )
            },
        );
        for own in TIMESTAMPS {
            zoned(
                own,
                all.row(&format!("{name}({own}, {own}, interval) {}", result(own)), move |row| {
                    let (step, zone) = (row[2].interval(), zone_of(row.call, 0));
                    if !is_finite(row[1].int())
                        && row[1].int().signum() == interval_length(step).cmp(&0) as i64
                    {
                        return Err(too_long());
                    }
                    series(
                        row[0].int(),
                        &row[1].int(),
                        interval_length(step).cmp(&0),
                        includes_end,
                        |it| add_interval(*it, step, zone).map(Some),
                    )
                }),
            );
        }
    }
}

/// Lists values until one passes the end, or has no successor. `direction` is the sign of the step.
fn series<'a, T: Ord + Into<Datum<'a>>>(
    start: T,
    end: &T,
    direction: Ordering,
    includes_end: bool,
    after: impl Fn(&T) -> Result<Option<T>>,
) -> Result<Datum<'a>> {
    if direction.is_eq() {
        return Err(Error::new("22023", "step size cannot equal zero"));
    }
    let (mut values, mut next) = (Vec::new(), Some(start));
    while let Some(value) = next.filter(|it| end.cmp(it) == direction || includes_end && it == end)
    {
        if values.len() == ARRAY_ELEMENTS_MAX {
            return Err(too_long());
        } else if values.len().is_multiple_of(INTERRUPT_ROWS) {
            check_interrupt()?;
        }
        next = after(&value)?;
        values.push(value.into());
    }
    Ok(values.into())
}

fn too_long() -> Error {
    Error::new("54000", format!("this series has more than {ARRAY_ELEMENTS_MAX} values"))
        .hint("a series of integers with constant bounds in FROM has no limit")
}
