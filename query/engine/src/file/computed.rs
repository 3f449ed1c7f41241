//! The columns that the plans of files compute: tensors that are read on demand, and values that change their representation.

use std::borrow::Cow;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, StringViewArray};
use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::Result;
use datafusion::logical_expr::{
    ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl, Signature,
    Volatility,
};

use crate::error::external;
use crate::failure::Failure;

type Body = dyn Fn(&[ArrayRef]) -> Result<ArrayRef, Failure> + Send + Sync;

struct Computed {
    name: String,
    result: FieldRef,
    signature: Signature,
    body: Box<Body>,
}

/// Returns a function of arrays that have one length. Within a plan, its name and its result must identify what it computes.
pub(crate) fn computed(
    name: String,
    result: Field,
    body: impl Fn(&[ArrayRef]) -> Result<ArrayRef, Failure> + Send + Sync + 'static,
) -> ScalarUDF {
    let signature = Signature::variadic_any(Volatility::Immutable);
    Computed { name, result: Arc::new(result.with_nullable(true)), signature, body: Box::new(body) }
        .into()
}

/// Changes each text of a column that is not null.
pub(crate) fn map_texts(texts: &ArrayRef, change: impl Fn(&str) -> Cow<'_, str>) -> ArrayRef {
    let all = texts.as_string_view();
    if all
        .iter()
        .flatten()
        .all(|it| matches!(change(it), Cow::Borrowed(same) if same.len() == it.len()))
    {
        return Arc::clone(texts);
    }
    Arc::new(all.iter().map(|it| it.map(&change)).collect::<StringViewArray>())
}

impl ScalarUDFImpl for Computed {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.result.data_type().clone())
    }

    fn return_field_from_args(&self, _: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        Ok(Arc::clone(&self.result))
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let arrays = call.args.iter().map(|it| it.to_array(call.number_rows));
        (self.body)(&arrays.collect::<Result<Vec<_>>>()?).map(Into::into).map_err(external)
    }
}

impl fmt::Debug for Computed {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.name)
    }
}

impl PartialEq for Computed {
    fn eq(&self, other: &Self) -> bool {
        (&self.name, &self.result) == (&other.name, &other.result)
    }
}

impl Eq for Computed {}

impl Hash for Computed {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}
