//! The sequences of identity columns, and the SQL functions that use them. The sequence of a new column `t.c` is `t_c_seq`.
//!
//! Query servers reserve blocks of values. `setval` and `RESTART` therefore give the column a new counter, in a change of its
//! definition that all servers notice.

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray as _, StringArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{DataType, Field};
use datafusion::logical_expr::{ScalarUDF, Volatility};
use datafusion::sql::sqlparser::ast::{DataType as SqlType, Expr};
use pyralog_engine::Function;
use pyralog_engine::bridge::{SharedCell, wait_for};

use crate::catalog::{Catalog, Fill, Identity, Privilege, Table};
use crate::cell::StorageId;
use crate::dialect::last_name;
use crate::error::{Result, arrow, fail};
use crate::storage::Database;

/// The functions that need a transaction.
const FUNCTIONS: [&str; 4] = ["nextval", "currval", "lastval", "setval"];

/// The last value that a connection has taken from each sequence. [`StorageId::CATALOG`] stands for any sequence.
pub(crate) type LastValues = SharedCell<BTreeMap<StorageId, i64>>;

/// A call of `setval` that is applied when the statement's query has ended.
#[derive(Clone)]
pub(crate) struct Restart {
    pub(crate) sequence: String,
    pub(crate) value: i64,
    /// Whether `value` counts as used.
    pub(crate) is_called: bool,
}

/// The state that the functions of one statement use.
pub(crate) struct Sequences {
    pub(crate) view: crate::connection::View,
    pub(crate) rights: pyralog_client::Rights,
    pub(crate) restarts: SharedCell<Vec<Restart>>,
}

impl Identity {
    /// Takes the next values.
    pub(crate) fn take(
        &self,
        database: &Database,
        count: i64,
        last: &LastValues,
    ) -> Result<Vec<i64>> {
        let first = self.restart.unwrap_or(self.start);
        let numbers = wait_for(database.next_values(self.sequence, count))?;
        let values = numbers.map(|it| (it - 1).checked_mul(self.increment)?.checked_add(first));
        let values: Vec<_> = values.collect::<Option<_>>().ok_or_else(exhausted)?;
        if let Some(value) = values.last() {
            last.change(|all| all.extend([(self.sequence, *value), (StorageId::CATALOG, *value)]));
        }
        Ok(values)
    }
}

pub(crate) fn exhausted() -> pyralog_engine::failure::Failure {
    fail("2200H", "the sequence has reached its limit")
}

impl Table {
    /// Returns the name of the sequence that a column has if it is an identity column.
    #[must_use]
    pub fn sequence_name(&self, slot: usize) -> String {
        let name = self.sequence_names.get(&slot).cloned();
        name.unwrap_or_else(|| format!("{}_{}_seq", self.name, self.label(slot)))
    }
}

impl Catalog {
    /// Gives each new identity column of a table an unused name for its sequence. Renaming the table or the column keeps it.
    pub(crate) fn name_sequences(&self, table: &mut Table) {
        let slots: Vec<_> = table.visible().map(|it| it.0).collect();
        let is_identity = |slot: &usize| matches!(table.columns[*slot].fill, Fill::Identity(_));
        let slots: Vec<_> = slots.into_iter().filter(is_identity).collect();
        table.sequence_names.retain(|slot, _| slots.contains(slot));
        for slot in slots {
            if table.sequence_names.contains_key(&slot) {
                continue;
            }
            let (stem, mut number) = (table.sequence_name(slot), 0);
            let mut name = stem.clone();
            while table.sequence_names.values().any(|it| *it == name)
                || self.sequence(&name).is_ok_and(|it| it.0.name != table.name)
            {
                number += 1;
                name = format!("{stem}{number}");
            }
            table.sequence_names.insert(slot, name);
        }
    }

    /// Returns the table, the slot and the definition of a sequence.
    pub(crate) fn sequence(&self, name: &str) -> Result<(&Arc<Table>, usize, Identity)> {
        let columns =
            self.tables.values().flat_map(|table| table.visible().map(move |it| (table, it.0)));
        let mut found = columns.filter_map(|(table, slot)| match table.columns[slot].fill {
            Fill::Identity(identity) if table.sequence_name(slot) == name => {
                Some((table, slot, identity))
            }
            _ => None,
        });
        match (found.next(), found.next()) {
            (Some(only), None) => Ok(only),
            (None, _) => Err(fail("42P01", format!("there is no sequence `{name}`"))),
            _ => Err(fail("42P09", format!("several columns have a sequence `{name}`"))),
        }
    }

    /// Returns the function `pg_get_serial_sequence`.
    #[must_use]
    pub fn serial_sequence_function(self) -> ScalarUDF {
        function("pg_get_serial_sequence", DataType::Utf8, move |arguments| {
            let [table, column] = arguments else {
                return Err(wrong_arguments("pg_get_serial_sequence"));
            };
            let table = self
                .tables
                .get(&relation_name(table))
                .ok_or_else(|| fail("42P01", format!("there is no table `{table}`")))?;
            let slot = table.slot(column)?;
            let name = table.sequence_name(slot);
            let is_plain = name.chars().all(|it| matches!(it, 'a'..='z' | '0'..='9' | '_'));
            let name = if is_plain { name } else { crate::dialect::quoted(&name).to_string() };
            Ok(matches!(table.columns[slot].fill, Fill::Identity(_))
                .then(|| format!("public.{name}")))
        })
    }
}

/// Returns whether an expression is a call of a function that needs [`Sequences`].
pub(crate) fn is_call(expr: &Expr) -> bool {
    matches!(expr, Expr::Function(call) if FUNCTIONS.contains(&&*last_name(&call.name)))
}

/// Removes the schema from the name of a function, and the cast from the name of a sequence.
pub(crate) fn adapt(expr: &mut Expr) {
    match expr {
        Expr::Function(call)
            if call.name.0.len() == 2 && call.name.0[0].to_string() == "pg_catalog" =>
        {
            drop(call.name.0.remove(0));
        }
        Expr::Cast { expr: name, data_type: SqlType::Regclass, .. } => *expr = (**name).clone(),
        _ => {}
    }
}

/// Returns the name that a text such as `public."Users"` stands for.
fn relation_name(text: &str) -> String {
    let text =
        ["public.", "\"public\"."].iter().find_map(|it| text.strip_prefix(it)).unwrap_or(text);
    let quoted = text.strip_prefix('"').and_then(|it| it.strip_suffix('"'));
    quoted.map_or_else(|| text.to_lowercase(), |it| it.replace("\"\"", "\""))
}

fn wrong_arguments(name: &str) -> pyralog_engine::failure::Failure {
    fail("42883", format!("the function {name} does not take these arguments"))
}

impl Sequences {
    pub(crate) fn functions(self) -> Vec<ScalarUDF> {
        let (catalog, this) = (self.view.visible(&self.rights), Arc::new(self));
        let functions = FUNCTIONS.map(|name| {
            let this = Arc::clone(&this);
            function(name, DataType::Int64, move |arguments| {
                Ok(Some(this.call(name, arguments)?.to_string()))
            })
        });
        functions.into_iter().chain([catalog.serial_sequence_function()]).collect()
    }

    fn call(&self, function: &str, arguments: &[&str]) -> Result<i64> {
        let (database, transaction) = (&self.view.database, &self.view.transaction);
        let last = |id| {
            let value = transaction.last_values.read(|all| all.get(&id).copied());
            value.ok_or_else(|| {
                fail("55000", format!("{function} is not yet defined in this session"))
            })
        };
        let [name, rest @ ..] = arguments else {
            return if function == "lastval" {
                last(StorageId::CATALOG)
            } else {
                Err(wrong_arguments(function))
            };
        };
        let sequence = relation_name(name);
        let (table, _, identity) = transaction.catalog.sequence(&sequence)?;
        let privilege = if function == "setval" { Privilege::Update } else { Privilege::Insert };
        database.authorize(&self.rights, &*transaction.table(&table.name)?, &[privilege])?;
        if function != "setval"
            && self.restarts.read(|all| all.iter().any(|it| it.sequence == sequence))
        {
            return Err(crate::error::unsupported(format!(
                "{function} after setval in one statement"
            )));
        }
        match (function, rest) {
            ("nextval", []) => {
                Ok(identity.take(&database.storage, 1, &transaction.last_values)?[0])
            }
            ("currval", []) => last(identity.sequence),
            ("setval", [value] | [value, "true" | "t" | "false" | "f"]) => {
                let value = value.parse().map_err(|_| wrong_arguments(function))?;
                let restart = Restart {
                    sequence,
                    value,
                    is_called: rest.get(1).is_none_or(|it| it.starts_with('t')),
                };
                self.restarts.change(|all| {
                    all.retain(|it| it.sequence != restart.sequence);
                    all.push(restart);
                });
                Ok(value)
            }
            _ => Err(wrong_arguments(function)),
        }
    }
}

/// Returns a volatile function that is evaluated on the texts of each row's arguments, unless one of them is null.
fn function(
    name: &str,
    output: DataType,
    body: impl Fn(&[&str]) -> Result<Option<String>> + Send + Sync + 'static,
) -> ScalarUDF {
    let function = Function::new(name, Field::new("", output, true), move |call| {
        let columns = call
            .args
            .iter()
            .map(|it| it.cast_to(&DataType::Utf8, None)?.into_array(call.number_rows));
        let columns = columns.collect::<datafusion::common::Result<Vec<ArrayRef>>>()?;
        let results = (0..call.number_rows).map(|row| {
            let texts =
                columns.iter().map(|it| it.is_valid(row).then(|| it.as_string::<i32>().value(row)));
            texts.collect::<Option<Vec<_>>>().map_or(Ok(None), |it| body(&it))
        });
        cast(&results.collect::<Result<StringArray>>()?, call.return_type()).map_err(arrow)
    });
    function.with_volatility(Volatility::Volatile).into()
}
