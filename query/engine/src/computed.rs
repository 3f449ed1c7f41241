//! Limits the memory of the values that expressions compute.
//!
//! These values are not in the memory pool: a grouping fills the pool and then spills, but a function cannot wait for that. They have
//! an allowance of their own instead. A value counts for as long as its owner lives, which is its array, or the call of a constant.

pub(crate) mod size;

use std::any::Any;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::{Arc, Weak};

use datafusion::arrow::array::ArrayRef;
use datafusion::arrow::compute::concat;
use datafusion::common::config::{ConfigEntry, ConfigExtension, ConfigOptions, ExtensionOptions};
use datafusion::common::{Result, plan_err, resources_err};
use datafusion::execution::SessionState;
use datafusion::execution::memory_pool::MemoryPool;
use datafusion::logical_expr::{
    ColumnarValue, LogicalPlan, ScalarFunctionArgs, ScalarUDFImpl, Volatility,
};
use datafusion::physical_plan::ExecutionPlan;

use crate::bridge::SharedCell;
use crate::limits::{
    CALL_BYTES_MAX, COMPUTED_THREAD_BYTES_MIN, COUNTED_BYTES_MIN, FOLDED_BYTES_MAX,
    UNPLANNED_VALUE_BYTES_MAX,
};
use crate::settings::Settings;

pub(crate) use size::is_variable;

/// The number of recorded values at which the dropped ones are removed.
const SWEEP_INTERVAL: usize = 1024;

type Owner = dyn Debug + Send + Sync;
type Invoke<'a> = dyn Fn(ScalarFunctionArgs) -> Result<ColumnarValue> + 'a;

thread_local! {
    /// While a plan is optimized, the bytes by which its constants may still grow.
    static FOLDING: Cell<Option<usize>> = const { Cell::new(None) };
}

/// The computed values of a session. It is one of the session's options, because a function receives nothing else.
#[derive(Clone, Debug)]
pub(crate) struct ComputedValues {
    allowance: usize,
    pool: Arc<dyn MemoryPool>,
    held: SharedCell<HeldValues>,
}

#[derive(Debug, Default)]
struct HeldValues {
    /// The sizes, by the address of the owner. The weak reference keeps that address from being reused.
    values: BTreeMap<usize, (Weak<Owner>, usize)>,
    bytes: usize,
}

impl ComputedValues {
    pub(crate) fn new(settings: &Settings, pool: Arc<dyn MemoryPool>) -> Self {
        let allowance = settings.memory.max(settings.threads * COMPUTED_THREAD_BYTES_MIN);
        Self { allowance, pool, held: SharedCell::default() }
    }

    fn hold(&self, owner: &Arc<Owner>, bytes: usize) -> bool {
        // An operator that keeps a computed array has also reserved it in the pool.
        let (available, mut fits) = (self.allowance + self.pool.reserved(), false);
        self.held.change(|held| fits = held.insert(owner, bytes, available));
        fits
    }
}

impl HeldValues {
    /// Sets the size of an owner's value, unless the total would exceed `available`.
    fn insert(&mut self, owner: &Arc<Owner>, bytes: usize, available: usize) -> bool {
        let address = Arc::as_ptr(owner).addr();
        self.bytes -= self.values.remove(&address).map_or(0, |it| it.1);
        let fits = |held: &Self| held.bytes.saturating_add(bytes) <= available;
        if !fits(self) || self.values.len().is_multiple_of(SWEEP_INTERVAL) {
            self.values.retain(|_, it| it.0.strong_count() > 0);
            self.bytes = self.values.values().map(|it| it.1).sum();
        }
        if !fits(self) {
            return false;
        }
        self.values.insert(address, (Arc::downgrade(owner), bytes));
        self.bytes += bytes;
        true
    }
}

/// Optimizes a statement, and returns its physical plan. The values that earlier statements have stored no longer count.
pub(crate) async fn physical_plan(
    state: &SessionState,
    plan: &LogicalPlan,
) -> Result<Arc<dyn ExecutionPlan>> {
    if let Some(values) = state.config_options().extensions.get::<ComputedValues>() {
        values.held.change(|it| *it = HeldValues::default());
    }
    let optimized = limit_folding(|| state.optimize(plan))?;
    state.query_planner().create_physical_plan(&optimized, state).await
}

/// Runs an optimizer, which leaves the calls with large constant results to the execution. A plan copies its constants freely.
pub fn limit_folding<T>(optimize: impl FnOnce() -> T) -> T {
    struct Restore(Option<usize>);
    impl Drop for Restore {
        fn drop(&mut self) {
            FOLDING.set(self.0);
        }
    }
    let _restore = Restore(FOLDING.replace(Some(FOLDED_BYTES_MAX)));
    optimize()
}

/// Invokes a function within the allowance. A call that may need much memory is made for a few rows at a time.
pub(crate) fn counted(
    function: &dyn ScalarUDFImpl,
    mut call: ScalarFunctionArgs,
    invoke: &Invoke<'_>,
) -> Result<ColumnarValue> {
    let name = function.name();
    let mut estimate = size::estimate(name, &call);
    if estimate >= COUNTED_BYTES_MIN
        && !call.args.is_empty()
        && call.args.iter().all(|it| matches!(it, ColumnarValue::Scalar(_)))
        && function.signature().volatility != Volatility::Volatile
    {
        call.number_rows = 1;
        estimate = size::estimate(name, &call);
    }
    if let Some(left) = FOLDING.get() {
        return fold(call, (estimate, left), invoke);
    }
    let account = Account::of(name, &call);
    let result = if estimate > CALL_BYTES_MAX && call.number_rows > 1 {
        let mut parts = Vec::new();
        invoke_in_parts(&account, &call, invoke, &mut parts)?;
        concat(&parts.iter().map(AsRef::as_ref).collect::<Vec<_>>())?.into()
    } else {
        account.with_reserved(estimate, || invoke(call))?
    };
    account.hold_result(result)
}

/// Returns the only argument as an array, and counts it. Operators repeat a constant for each row without any limit.
pub(crate) fn materialize(call: &ScalarFunctionArgs) -> Result<ColumnarValue> {
    let (value, rows) = (&call.args[0], call.number_rows);
    let account = Account::of("an expression", call);
    let array = account.with_reserved(size::for_rows(value, rows), || value.to_array(rows))?;
    account.hold_result(array.into())
}

/// Computes a constant if it exceeds its arguments by at most `left` bytes. The optimizer keeps a call that fails.
fn fold(
    call: ScalarFunctionArgs,
    (estimate, left): (usize, usize),
    invoke: &Invoke<'_>,
) -> Result<ColumnarValue> {
    let arguments: usize = call.args.iter().map(size::of).sum();
    let remainder = |bytes: usize| match left.checked_sub(bytes.saturating_sub(arguments)) {
        _ if bytes < COUNTED_BYTES_MIN => Ok(left),
        Some(left) => Ok(left),
        None => resources_err!("the constants of the statement are too large"),
    };
    remainder(estimate)?;
    let result = invoke(call)?;
    FOLDING.set(Some(remainder(size::of(&result))?));
    Ok(result)
}

/// Halves a call until each part is small or has one row, and appends the results.
fn invoke_in_parts(
    account: &Account<'_>,
    call: &ScalarFunctionArgs,
    invoke: &Invoke<'_>,
    results: &mut Vec<ArrayRef>,
) -> Result<()> {
    let middle = call.number_rows / 2;
    for (start, number_rows) in [(0, middle), (middle, call.number_rows - middle)] {
        let args = call.args.iter().map(|argument| match argument {
            ColumnarValue::Array(it) => it.slice(start, number_rows).into(),
            ColumnarValue::Scalar(_) => argument.clone(),
        });
        let part = ScalarFunctionArgs {
            args: args.collect(),
            arg_fields: call.arg_fields.clone(),
            number_rows,
            return_field: Arc::clone(&call.return_field),
            config_options: Arc::clone(&call.config_options),
        };
        let estimate = size::estimate(account.name, &part);
        if estimate > CALL_BYTES_MAX && number_rows > 1 {
            invoke_in_parts(account, &part, invoke, results)?;
        } else {
            let result = account.with_reserved(estimate, || invoke(part))?;
            results.push(account.hold_result(result)?.into_array(number_rows)?);
        }
    }
    Ok(())
}

/// The share of the allowance that an operator holds, until this is dropped.
pub(crate) struct Reservation(Account<'static>);

impl Reservation {
    pub(crate) fn new(name: &'static str, options: &ConfigOptions) -> Self {
        Self(Account { name, values: options.extensions.get().cloned(), call: Arc::new(()) })
    }

    pub(crate) fn resize(&self, bytes: usize) -> Result<()> {
        // A smaller size would not be recorded, and so not replace the previous one.
        self.0.hold(&self.0.call, bytes.max(COUNTED_BYTES_MIN))
    }
}

/// The allowance as one call uses it.
struct Account<'a> {
    name: &'a str,
    values: Option<ComputedValues>,
    /// The owner of a constant result. It lives as long as the call is part of a plan.
    call: Arc<Owner>,
}

impl<'a> Account<'a> {
    fn of(name: &'a str, call: &ScalarFunctionArgs) -> Self {
        let values = call.config_options.extensions.get().cloned();
        Self { name, values, call: Arc::clone(&call.return_field) as _ }
    }

    fn hold(&self, owner: &Arc<Owner>, bytes: usize) -> Result<()> {
        let fits = match &self.values {
            _ if bytes < COUNTED_BYTES_MIN => true,
            Some(values) => values.hold(owner, bytes),
            None => bytes <= UNPLANNED_VALUE_BYTES_MAX,
        };
        if fits { Ok(()) } else { resources_err!("the values of {} are too large", self.name) }
    }

    fn with_reserved<T>(&self, bytes: usize, work: impl FnOnce() -> Result<T>) -> Result<T> {
        let reservation: Arc<Owner> = Arc::new(());
        self.hold(&reservation, bytes)?;
        work()
    }

    fn hold_result(&self, result: ColumnarValue) -> Result<ColumnarValue> {
        if is_variable(&result.data_type()) {
            let owner = match &result {
                ColumnarValue::Array(it) => Arc::clone(it) as _,
                ColumnarValue::Scalar(_) => Arc::clone(&self.call),
            };
            self.hold(&owner, size::of(&result))?;
        }
        Ok(result)
    }
}

impl ConfigExtension for ComputedValues {
    const PREFIX: &'static str = "computed_values";
}

impl ExtensionOptions for ComputedValues {
    fn as_any(&self) -> &dyn Any {
        self
    }

    fn as_any_mut(&mut self) -> &mut dyn Any {
        self
    }

    fn cloned(&self) -> Box<dyn ExtensionOptions> {
        Box::new(self.clone())
    }

    fn set(&mut self, key: &str, _: &str) -> Result<()> {
        plan_err!("there is no setting {}.{key}", Self::PREFIX)
    }

    fn entries(&self) -> Vec<ConfigEntry> {
        Vec::new()
    }
}
