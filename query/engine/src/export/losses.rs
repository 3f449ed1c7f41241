//! Warns of the values that `COPY` and `INSERT` write in another form of JSON than they were read in.

use std::cell::RefCell;
use std::collections::BTreeSet;

use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::logical_expr::LogicalPlan;

use crate::found::{ResolvedTable, Tables};
use crate::json::OTHER;
use crate::mixed::Classes;
use crate::rules::result_classes;

const AMBIGUOUS: &str = "may have strings that look like other values, such as \"12\" or \"true\", so JSON gets all values as strings; for another type, cast them";
const RESHAPED: &str = "may have values that are only sometimes an object or a list, so JSON gets the others in `_other` or in a list of one";

/// Returns the warnings for writing the result of a query as JSON.
pub(crate) fn json_warnings(query: &LogicalPlan, tables: &Tables) -> Vec<String> {
    let (fields, varying) = (query.schema().fields(), varying_fields(tables));
    let ambiguous = result_classes(query).iter().map(Classes::is_ambiguous).collect();
    let reshaped = fields.iter().map(|it| is_reshaped(it, &varying)).collect();
    let warning = |(text, is_affected): (&str, Vec<bool>)| {
        let affected = fields.iter().zip(is_affected).filter(|it| it.1);
        let names: Vec<_> = affected.map(|it| format!("`{}`", it.0.name())).collect();
        (!names.is_empty()).then(|| format!("{} {text}", names.join(", ")))
    };
    [(AMBIGUOUS, ambiguous), (RESHAPED, reshaped)].into_iter().filter_map(warning).collect()
}

/// Returns the names of the fields, at any depth, that are only sometimes an object or a list.
fn varying_fields(tables: &Tables) -> BTreeSet<String> {
    let names = RefCell::new(BTreeSet::new());
    for table in tables.values() {
        if let ResolvedTable::Log(_, schema) | ResolvedTable::Files(_, schema) = table {
            schema.fields.types(&|name| {
                names.borrow_mut().insert(name.to_owned());
                true
            });
        }
    }
    names.into_inner()
}

fn is_reshaped(field: &Field, varying: &BTreeSet<String>) -> bool {
    match field.data_type() {
        DataType::List(item) => varying.contains(field.name()) || is_reshaped(item, varying),
        DataType::Struct(fields) => {
            fields.iter().any(|it| it.name() == OTHER || is_reshaped(it, varying))
        }
        _ => false,
    }
}
