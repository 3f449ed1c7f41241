//! The sequences of identity columns, and the SQL functions that use them. The sequence of a new column `t.c` is `t_c_seq`.
//!
//! Query servers reserve blocks of values. `setval` and `RESTART` therefore give the column a new counter, in a change of its
//! definition that all servers notice.

use std::collections::BTreeMap;
use std::sync::Arc;

use datafusion::sql::sqlparser::ast::{
    DataType, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, VisitorMut,
};
use pyralog_engine::bridge::{SharedCell, wait_for};
use pyralog_sql::functions::{Arguments, Functions};
use pyralog_values::Datum;
use std::ops::ControlFlow;

use crate::catalog::{Catalog, Fill, Identity, Privilege, Table};
use crate::cell::StorageId;
use crate::dialect::last_name;
use crate::error::{Result, fail, for_function};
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

    /// Returns the result of `pg_get_serial_sequence`.
    fn serial_sequence(&self, table: &str, column: &str) -> Result<Option<String>> {
        let table = self
            .tables
            .get(&relation_name(table))
            .ok_or_else(|| fail("42P01", format!("there is no table `{table}`")))?;
        let slot = table.slot(column)?;
        let name = table.sequence_name(slot);
        let is_plain = name.chars().all(|it| matches!(it, 'a'..='z' | '0'..='9' | '_'));
        let name = if is_plain { name } else { crate::dialect::quoted(&name).to_string() };
        Ok(matches!(table.columns[slot].fill, Fill::Identity(_)).then(|| format!("public.{name}")))
    }
}

/// Returns whether an expression is a call of a function that needs [`Sequences`].
pub(crate) fn is_call(expr: &Expr) -> bool {
    matches!(expr, Expr::Function(call) if FUNCTIONS.contains(&&*last_name(&call.name)))
}

/// Returns the name that a text such as `public."Users"` stands for.
fn relation_name(text: &str) -> String {
    let text =
        ["public.", "\"public\"."].iter().find_map(|it| text.strip_prefix(it)).unwrap_or(text);
    let quoted = text.strip_prefix('"').and_then(|it| it.strip_suffix('"'));
    quoted.map_or_else(|| text.to_lowercase(), |it| it.replace("\"\"", "\""))
}

impl Sequences {
    pub(crate) fn functions(self) -> Functions {
        let (catalog, this, mut all) =
            (self.view.visible(&self.rights), Arc::new(self), Functions::default());
        for signature in [
            "nextval(text) int8",
            "currval(text) int8",
            "lastval() int8",
            "setval(text, int8, bool = 'true') int8",
        ] {
            let this = Arc::clone(&this);
            all.row(signature, move |it| this.call(it).map(Datum::Int).map_err(for_function))
                .volatile();
        }
        all.sql("nextval(regclass) int8", "nextval($1::text)").volatile();
        all.sql("currval(regclass) int8", "currval($1::text)").volatile();
        all.sql("setval(regclass, int8, bool = 'true') int8", "setval($1::text, $2, $3)")
            .volatile();
        all.row("pg_get_serial_sequence(text, text) text", move |it| {
            catalog.serial_sequence(it.text(0), it.text(1)).map(Datum::from).map_err(for_function)
        })
        .stable();
        all
    }

    fn call(&self, arguments: &Arguments<'_>) -> Result<i64> {
        let function = &*arguments.call.declaration.signature.name;
        let (database, transaction) = (&self.view.database, &self.view.transaction);
        let last = |id| {
            let value = transaction.last_values.read(|all| all.get(&id).copied());
            value.ok_or_else(|| {
                fail("55000", format!("{function} is not yet defined in this session"))
            })
        };
        let [name, rest @ ..] = &arguments[..] else { return last(StorageId::CATALOG) };
        let sequence = relation_name(name.text());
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
            (_, [value, is_called]) => {
                let restart = Restart { sequence, value: value.int(), is_called: is_called.bool() };
                self.restarts.change(|all| {
                    all.retain(|it| it.sequence != restart.sequence);
                    all.push(restart);
                });
                Ok(value.int())
            }
            ("currval", _) => last(identity.sequence),
            _ => Ok(identity.take(&database.storage, 1, &transaction.last_values)?[0]),
        }
    }
}

/// The visitor that removes a cast to `regclass` from the name of a sequence. Only the system catalog could convert it.
pub(crate) struct PlainNames;

impl VisitorMut for PlainNames {
    type Break = ();

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<()> {
        if is_call(expr)
            && let Expr::Function(call) = expr
            && let FunctionArguments::List(list) = &mut call.args
            && let Some(FunctionArg::Unnamed(FunctionArgExpr::Expr(first))) = list.args.first_mut()
            && let Expr::Cast { expr: name, data_type: DataType::Regclass, .. } = first
            && matches!(**name, Expr::Value(_))
        {
            *first = (**name).clone();
        }
        ControlFlow::Continue(())
    }
}
