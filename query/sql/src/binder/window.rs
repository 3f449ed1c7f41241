//! Binds windows and their frames.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::{Column, ScalarValue};
use datafusion::logical_expr::expr::{Sort, WindowFunction};
use datafusion::logical_expr::{
    Expr, LogicalPlan, WindowFrame, WindowFrameBound, WindowFrameUnits, WindowUDF, cast, lit,
};
use pyralog_values::cast::Context;
use pyralog_values::key::Purpose;
use pyralog_values::time::{Zone, interval_length};
use pyralog_values::{Datum, Error, Numeric, Result, Type};

use super::query::Order;
use super::scope::Clause;
use super::{Binder, Typed, Window, nodes};
use crate::ast::{self, NamedWindowDefinition, NamedWindowExpr, WindowSpec, WindowType};
use crate::syntax::{name, place};

impl Binder<'_> {
    pub(super) fn define_windows(&mut self, definitions: &[NamedWindowDefinition]) -> Result<()> {
        for NamedWindowDefinition(label, window) in definitions {
            let window = match window {
                NamedWindowExpr::NamedWindow(other) => self.named_window(other)?,
                NamedWindowExpr::WindowSpec(window) => self.inherit(window)?,
            };
            if self.level().named_windows.insert(name(label), window).is_some() {
                return Err(Error::new("42P20", format!("the window `{label}` is defined twice")));
            }
        }
        Ok(())
    }

    fn named_window(&mut self, label: &ast::Ident) -> Result<WindowSpec> {
        let window = self.level().named_windows.get(&name(label)).cloned();
        window.ok_or_else(|| {
            Error::new("42704", format!("there is no window `{label}`")).at(place(label.span))
        })
    }

    /// Adds the clauses of the window on which another is based.
    fn inherit(&mut self, window: &WindowSpec) -> Result<WindowSpec> {
        let Some(label) = &window.window_name else { return Ok(window.clone()) };
        let base = self.named_window(label)?;
        if !window.partition_by.is_empty()
            || !window.order_by.is_empty() && !base.order_by.is_empty()
            || base.window_frame.is_some()
        {
            return Err(Error::new(
                "42P20",
                format!("a window cannot replace the clauses of `{label}`, or copy its frame"),
            ));
        }
        Ok(WindowSpec {
            order_by: [&base.order_by[..], &window.order_by].concat(),
            window_frame: window.window_frame.clone(),
            ..base
        })
    }

    pub(super) fn window_clause(&mut self, over: &WindowType) -> Result<Window> {
        let window = match over {
            WindowType::NamedWindow(label) => self.named_window(label)?,
            WindowType::WindowSpec(window) => self.inherit(window)?,
        };
        let key = |expr| {
            self.expression(expr).and_then(|it| self.key(&it, Purpose::Equality)).map(|it| it.expr)
        };
        let partition = window.partition_by.iter().map(key).collect::<Result<_>>()?;
        let values = self.sorted_values(&window.order_by)?;
        let mut order = self.sort_keys(&values)?;
        let (units, start, end) = match &window.window_frame {
            Some(it) => (
                it.units.into(),
                &it.start_bound,
                it.end_bound.as_ref().unwrap_or(&ast::WindowFrameBound::CurrentRow),
            ),
            None => (
                WindowFrameUnits::Range,
                &ast::WindowFrameBound::Preceding(None),
                &ast::WindowFrameBound::CurrentRow,
            ),
        };
        check_bounds(start, end)?;
        let offsets = [start, end].map(|it| match it {
            ast::WindowFrameBound::Preceding(offset) | ast::WindowFrameBound::Following(offset) => {
                offset.as_deref()
            }
            ast::WindowFrameBound::CurrentRow => None,
        });
        let offsets = offsets
            .into_iter()
            .flatten()
            .map(|it| self.nested(Clause::Plain("a frame"), |binder| binder.frame_offset(it)));
        let offsets = offsets.collect::<Result<Vec<_>>>()?;
        let offsets = match units {
            WindowFrameUnits::Groups if order.is_empty() => {
                return Err(Error::new("42P20", "a GROUPS frame needs ORDER BY"));
            }
            // All rows are peers.
            WindowFrameUnits::Range if order.is_empty() && offsets.is_empty() => {
                return Ok(Window { partition, order, frame: WindowFrame::new(None) });
            }
            WindowFrameUnits::Range if offsets.is_empty() => Vec::new(),
            WindowFrameUnits::Range => {
                self.range_offsets(&values, &mut order, offsets, [start, end])?
            }
            _ => offsets.into_iter().map(|it| self.row_offset(it)).collect::<Result<_>>()?,
        };
        let unbounded = offsets
            .first()
            .and_then(|it| ScalarValue::try_from(it.data_type()).ok())
            .unwrap_or(ScalarValue::UInt64(None));
        let mut offsets = offsets.into_iter();
        let mut offset = |written: &Option<_>| {
            written.as_ref().and_then(|_| offsets.next()).unwrap_or_else(|| unbounded.clone())
        };
        let [start, end] = [start, end].map(|it| match it {
            ast::WindowFrameBound::CurrentRow => WindowFrameBound::CurrentRow,
            ast::WindowFrameBound::Preceding(it) => WindowFrameBound::Preceding(offset(it)),
            ast::WindowFrameBound::Following(it) => WindowFrameBound::Following(offset(it)),
        });
        Ok(Window { partition, order, frame: WindowFrame::new_bounds(units, start, end) })
    }

    fn frame_offset(&mut self, offset: &ast::Expr) -> Result<Typed> {
        match offset {
            // The parser takes every string in this place for an interval.
            ast::Expr::Interval(it) if it.leading_field.is_none() => self.expression(&it.value),
            other => self.expression(other),
        }
    }

    /// Converts an offset to a constant that is neither null nor negative. A parameter without a value counts as zero.
    fn constant_offset(&mut self, offset: Typed, to: &Type) -> Result<Typed> {
        let offset = self.coerce(offset, &to.clone().into(), Context::Assignment)?.folded();
        let is_negative = match offset.literal() {
            None if self.parameters.iter().any(|it| it.value.is_none()) => {
                return self.coerce(
                    Typed::text("0", Type::Unknown),
                    &to.clone().into(),
                    Context::Explicit,
                );
            }
            None => return Err(Error::unsupported("the offset of a frame that is not a constant")),
            Some(Datum::Int(it)) => it < 0,
            Some(Datum::Float(it)) => it < 0.0 || it.is_nan(),
            Some(Datum::Numeric(it)) => it < Numeric::from(0),
            Some(Datum::Interval(it)) => interval_length(it) < 0,
            Some(_) => return Err(Error::new("22004", "the offset of a frame must not be null")),
        };
        if is_negative {
            Err(Error::new("22013", "the offset of a frame must not be negative"))
        } else {
            Ok(offset)
        }
    }

    fn row_offset(&mut self, offset: Typed) -> Result<ScalarValue> {
        let rows = self
            .constant_offset(offset, &Type::BigInt)?
            .literal()
            .map(|it| it.int().cast_unsigned());
        Ok(ScalarValue::UInt64(rows))
    }

    /// Returns the offsets of a `RANGE` frame, and gives its key a type in which no bound overflows.
    fn range_offsets(
        &mut self,
        values: &Order,
        keys: &mut [Sort],
        offsets: Vec<Typed>,
        bounds: [&ast::WindowFrameBound; 2],
    ) -> Result<Vec<ScalarValue>> {
        let ([(value, _)], [key]) = (&values[..], keys) else {
            return Err(Error::new(
                "42P20",
                "a RANGE frame with an offset needs exactly one key in ORDER BY",
            ));
        };
        let (wide, offset_type) = match &value.sql_type {
            Type::Real | Type::Double => (Type::Double, Type::Double),
            own if own.is_number() => (Type::Numeric, Type::Numeric),
            Type::Date | Type::Timestamp | Type::Nanoseconds { has_zone: false } => {
                (Type::Timestamp, Type::Interval)
            }
            Type::TimestampTz | Type::TimestampText | Type::Nanoseconds { has_zone: true } => {
                (Type::TimestampTz, Type::Interval)
            }
            Type::Time | Type::Interval => (Type::Interval, Type::Interval),
            other => {
                return Err(Error::unsupported(format!(
                    "a RANGE frame with an offset on the type {other}"
                )));
            }
        };
        let mut operands = Vec::new();
        for mut offset in offsets {
            if value.sql_type == Type::Date && offset.sql_type.is_integer() {
                offset = self.call(
                    "*",
                    vec![
                        offset,
                        Typed::constant(
                            &Datum::Interval(
                                datafusion::arrow::datatypes::IntervalMonthDayNano::new(0, 1, 0),
                            ),
                            Type::Interval,
                        )?,
                    ],
                )?;
            }
            operands.push(self.constant_offset(offset, &offset_type)?);
        }
        let mut value = self.coerce(value.clone(), &wide.clone().into(), Context::Explicit)?;
        if wide == Type::Interval {
            // The key of an interval is its length.
            value = self.key(&value, Purpose::Order)?;
            operands =
                operands.iter().map(|it| self.key(it, Purpose::Order)).collect::<Result<_>>()?;
        }
        if matches!(value.sql_type, Type::Decimal(..) | Type::Numeric) {
            let digits =
                operands.iter().chain([&value]).map(|it| it.sql_type.digits().unwrap_or((37, 38)));
            let (whole, scale) = digits.fold((0, 0), |all, it| (all.0.max(it.0), all.1.max(it.1)));
            let common = Some(Type::decimal(whole + 1, scale))
                .filter(|it| *it != Type::Numeric)
                .unwrap_or(Type::Decimal(76, 38));
            value = self.cast(value, &common)?;
            operands =
                operands.into_iter().map(|it| self.cast(it, &common)).collect::<Result<_>>()?;
        }
        key.expr = value.expr;
        if wide == Type::TimestampTz && self.environment.zone != Zone::default() {
            self.use_local_calendar(key, &operands, bounds)?;
        }
        let constant = |it: Typed| {
            it.expr
                .as_literal()
                .cloned()
                .ok_or_else(|| Error::new("22003", "the offset of a frame is out of range"))
        };
        operands.into_iter().map(constant).collect()
    }

    /// Makes the days and months of offsets count in the session's zone. `DataFusion` takes a bound at which the clocks change for
    /// unbounded, so that is an error.
    fn use_local_calendar(
        &mut self,
        key: &mut Sort,
        offsets: &[Typed],
        bounds: [&ast::WindowFrameBound; 2],
    ) -> Result<()> {
        use ast::WindowFrameBound::{Following, Preceding};
        for (offset, bound) in offsets.iter().zip(
            bounds.into_iter().filter(|it| matches!(it, Preceding(Some(_)) | Following(Some(_)))),
        ) {
            let is_earlier = Typed::boolean(lit(matches!(bound, Preceding(_)) == key.asc));
            let arguments = vec![
                Typed::new(std::mem::take(&mut key.expr), Type::TimestampTz),
                offset.clone(),
                is_earlier,
            ];
            key.expr = self.call_as("$check_bound", arguments, Type::TimestampTz)?.expr;
        }
        key.expr = cast(
            std::mem::take(&mut key.expr),
            DataType::Timestamp(
                TimeUnit::Microsecond,
                Some(self.environment.zone.to_string().into()),
            ),
        );
        Ok(())
    }

    /// Adds a node for each combination of keys among the calls.
    pub(super) fn add_windows(
        plan: LogicalPlan,
        calls: Vec<(Expr, Column)>,
    ) -> Result<LogicalPlan> {
        let mut groups = Vec::<(_, Vec<Expr>)>::new();
        for (call, column) in calls {
            let Expr::WindowFunction(it) = &call else {
                unreachable!("the binder has made the call")
            };
            let keys = (it.params.partition_by.clone(), it.params.order_by.clone());
            match groups.iter_mut().find(|it| it.0 == keys) {
                Some((_, calls)) => calls.push(call.alias(column.name)),
                None => groups.push((keys, vec![call.alias(column.name)])),
            }
        }
        groups.into_iter().try_fold(plan, |plan, it| nodes::window(plan, it.1))
    }

    /// Adds the number or the rank of each row to a plan.
    pub(super) fn numbered(
        &mut self,
        plan: LogicalPlan,
        function: Arc<WindowUDF>,
        partition: Vec<Expr>,
        order: Vec<Sort>,
    ) -> Result<(LogicalPlan, Typed)> {
        let column = self.new_column(function.name(), DataType::UInt64);
        let mut call = WindowFunction::new(function, Vec::new());
        call.params.partition_by = partition;
        call.params.order_by = order;
        let plan = nodes::window(plan, vec![Expr::from(call).alias(&column.name)])?;
        Ok((plan, self.conform(column.into(), &DataType::UInt64, Type::BigInt)?))
    }
}

fn check_bounds(start: &ast::WindowFrameBound, end: &ast::WindowFrameBound) -> Result<()> {
    use ast::WindowFrameBound::{CurrentRow, Following, Preceding};
    match (start, end) {
        (Following(None), _)
        | (_, Preceding(None))
        | (CurrentRow | Following(_), Preceding(_))
        | (Following(_), CurrentRow) => {
            Err(Error::new("42P20", format!("a frame cannot start at {start} and end at {end}")))
        }
        _ => Ok(()),
    }
}
