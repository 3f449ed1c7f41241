//! The declarations of functions and operators. A call that matches none is an error.
//!
//! A declaration is a [signature](Signature) and an [`Implementation`]. An operator is a function that is named by its symbol.

mod aggregates;
mod arrays;
mod call;
mod conversions;
mod documents;
mod json;
mod numbers;
mod resolution;
mod signature;
mod tensors;
mod text;
mod time;

use std::collections::BTreeMap;
use std::sync::{Arc, LazyLock};

use datafusion::arrow::array::ArrayRef;
use datafusion::logical_expr::{ColumnarValue, ScalarUDF};
use pyralog_values::{Datum, Result};

use crate::{Binder, Invocation, Typed};

pub use aggregates::{decode_aggregate, encode_aggregate};
pub use call::{Arguments, Call, from_datafusion, to_datafusion};
pub(crate) use resolution::{CAST_TEXT, Resolved, common_type, no_function, resolve};
pub use signature::{Pattern, Signature};
pub use text::quote_identifier;

/// Computes the result for one row.
pub type RowFunction = dyn for<'a> Fn(&Arguments<'a>) -> Result<Datum<'a>> + Send + Sync;
/// Computes the results for a number of rows. If all arguments are constants and the function is not volatile, that is 1.
pub type BatchFunction = dyn Fn(&Call, &[ColumnarValue], usize) -> Result<ArrayRef> + Send + Sync;
/// Binds a call to another expression.
pub type Rewrite = dyn Fn(&mut Binder<'_>, Vec<Typed>) -> Result<Typed> + Send + Sync;
/// Binds a call with the help of [`Binder::aggregate`] or [`Binder::window`].
pub type AggregateRewrite =
    dyn Fn(&mut Binder<'_>, &Invocation, Vec<Typed>) -> Result<Typed> + Send + Sync;

/// A function or an operator for arguments of certain types.
pub struct Declaration {
    /// The name, the parameters and the result.
    pub signature: Signature,
    /// The computation.
    pub implementation: Implementation,
    /// The inputs of the result.
    pub volatility: Volatility,
    /// Whether the function fails for ordinary values, like a division. A condition before it then protects it.
    pub is_partial: bool,
}

/// The computation of a function. Its arguments have been converted to the parameters.
pub enum Implementation {
    /// A function of single values. The result is null if an argument is null.
    Row(Box<RowFunction>),
    /// A function of single values that also gets nulls.
    RowWithNulls(Box<RowFunction>),
    /// A function of arrays.
    Batch(Box<BatchFunction>),
    /// A function of `DataFusion` with the same meaning. The binder converts its arguments and its result.
    BuiltIn(Arc<ScalarUDF>),
    /// An SQL expression of `$1`, `$2` and so on.
    Sql(&'static str),
    /// A rewrite, which also determines the type of the result.
    Rewrite(Box<Rewrite>),
    /// An aggregate function, which can also have a window.
    Aggregate(Box<AggregateRewrite>),
    /// A function that needs a window.
    Window(Box<AggregateRewrite>),
}

/// The inputs of a function, as in `pg_proc.provolatile`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Volatility {
    /// Only the arguments.
    Immutable,
    /// Also the time zone, or the snapshot of the statement.
    Stable,
    /// Anything. Each row has its own call.
    Volatile,
}

/// Declarations by name.
#[derive(Default)]
pub struct Functions(BTreeMap<String, Vec<Arc<Declaration>>>);

/// Returns the functions that every statement can use.
#[must_use]
pub fn built_in() -> &'static Functions {
    static ALL: LazyLock<Functions> = LazyLock::new(|| {
        let mut all = Functions::default();
        conversions::declare(&mut all);
        numbers::declare(&mut all);
        text::declare(&mut all);
        time::declare(&mut all);
        arrays::declare(&mut all);
        json::declare(&mut all);
        documents::declare(&mut all);
        tensors::declare(&mut all);
        aggregates::declare(&mut all);
        all
    });
    &ALL
}

impl Functions {
    /// Returns the declarations with a name.
    #[must_use]
    pub fn named(&self, name: &str) -> &[Arc<Declaration>] {
        self.0.get(name).map_or(&[], Vec::as_slice)
    }

    /// Returns all declarations, by name.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Declaration>> {
        self.0.values().flatten()
    }

    /// Adds an immutable function. See [`Signature`] for the syntax.
    ///
    /// # Panics
    /// Panics if the signature is invalid.
    pub fn add(&mut self, signature: &str, implementation: Implementation) -> &mut Declaration {
        self.insert(Signature::parse(signature), implementation)
    }

    /// Works like [`Self::add`], for a signature that is not known at compile time.
    #[expect(clippy::missing_panics_doc, reason = "the new declaration is not shared yet")]
    pub fn insert(
        &mut self,
        signature: Signature,
        implementation: Implementation,
    ) -> &mut Declaration {
        let all = self.0.entry(signature.name.clone()).or_default();
        all.push(Arc::new(Declaration {
            signature,
            implementation,
            volatility: Volatility::Immutable,
            is_partial: false,
        }));
        all.last_mut().and_then(Arc::get_mut).expect("it has just been added")
    }

    /// Adds an [`Implementation::Row`].
    pub fn row(
        &mut self,
        signature: &str,
        body: impl for<'a> Fn(&Arguments<'a>) -> Result<Datum<'a>> + Send + Sync + 'static,
    ) -> &mut Declaration {
        self.add(signature, Implementation::Row(Box::new(body)))
    }

    /// Adds an [`Implementation::RowWithNulls`].
    pub fn row_with_nulls(
        &mut self,
        signature: &str,
        body: impl for<'a> Fn(&Arguments<'a>) -> Result<Datum<'a>> + Send + Sync + 'static,
    ) -> &mut Declaration {
        self.add(signature, Implementation::RowWithNulls(Box::new(body)))
    }

    /// Adds an [`Implementation::Batch`].
    pub fn batch(
        &mut self,
        signature: &str,
        body: impl Fn(&Call, &[ColumnarValue], usize) -> Result<ArrayRef> + Send + Sync + 'static,
    ) -> &mut Declaration {
        self.add(signature, Implementation::Batch(Box::new(body)))
    }

    /// Adds an [`Implementation::BuiltIn`].
    pub fn built_in(&mut self, signature: &str, function: Arc<ScalarUDF>) -> &mut Declaration {
        self.add(signature, Implementation::BuiltIn(function))
    }

    /// Adds an [`Implementation::Sql`].
    pub fn sql(&mut self, signature: &str, expression: &'static str) -> &mut Declaration {
        self.add(signature, Implementation::Sql(expression))
    }

    /// Adds an [`Implementation::Rewrite`].
    pub fn rewrite(
        &mut self,
        signature: &str,
        body: impl Fn(&mut Binder<'_>, Vec<Typed>) -> Result<Typed> + Send + Sync + 'static,
    ) -> &mut Declaration {
        self.add(signature, Implementation::Rewrite(Box::new(body)))
    }

    /// Adds an [`Implementation::Aggregate`].
    pub fn aggregate(
        &mut self,
        signature: &str,
        body: impl Fn(&mut Binder<'_>, &Invocation, Vec<Typed>) -> Result<Typed> + Send + Sync + 'static,
    ) -> &mut Declaration {
        self.add(signature, Implementation::Aggregate(Box::new(body)))
    }

    /// Adds an [`Implementation::Window`].
    pub fn window(
        &mut self,
        signature: &str,
        body: impl Fn(&mut Binder<'_>, &Invocation, Vec<Typed>) -> Result<Typed> + Send + Sync + 'static,
    ) -> &mut Declaration {
        self.add(signature, Implementation::Window(Box::new(body)))
    }

    /// Gives the declarations that have a name so far another name too.
    pub fn alias(&mut self, alias: &str, name: &str) {
        let declarations = self.named(name).to_vec();
        self.0.entry(alias.to_owned()).or_default().extend(declarations);
    }

    /// Returns all names, including aliases.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.0.keys().map(String::as_str)
    }
}

impl Declaration {
    /// Marks the function as [`Volatility::Stable`].
    pub fn stable(&mut self) -> &mut Self {
        self.volatility = Volatility::Stable;
        self
    }

    /// Marks the function as [`Volatility::Volatile`].
    pub fn volatile(&mut self) -> &mut Self {
        self.volatility = Volatility::Volatile;
        self
    }

    /// Sets [`Self::is_partial`].
    pub fn partial(&mut self) -> &mut Self {
        self.is_partial = true;
        self
    }
}
