//! The columns that a name can refer to, and the lookup of a name among them.

use std::collections::BTreeSet;

use datafusion::sql::sqlparser::ast::{Ident, JoinOperator, TableAlias};

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Column {
    pub(super) table: Option<String>,
    pub(super) name: String,
    /// Whether `USING` has merged it into another column, so that only a qualified name finds it.
    pub(super) is_merged: bool,
    /// If `USING` has merged others into it, its unqualified name means the first of these columns that is not null.
    pub(super) sources: Vec<Self>,
}

impl Column {
    pub(super) fn unqualified(name: &str) -> Self {
        Self { table: None, name: name.to_owned(), is_merged: false, sources: Vec::new() }
    }

    /// Returns the column of a query that selects this one.
    pub(super) fn selected(&self) -> Self {
        Self { table: self.table.clone(), ..Self::unqualified(&self.name) }
    }

    /// Returns the column that results if a join has this one and `right` in `USING`.
    pub(super) fn shared(&self, right: &Self, join: &JoinOperator) -> Self {
        use JoinOperator::{FullOuter, Right, RightOuter};
        let sources = |it: &Self| {
            if it.sources.is_empty() { vec![it.selected()] } else { it.sources.clone() }
        };
        let sources = match join {
            Right(_) | RightOuter(_) => sources(right),
            FullOuter(_) => [sources(self), sources(right)].concat(),
            _ => sources(self),
        };
        Self { sources, ..self.clone() }
    }

    /// Returns whether the column belongs to `table` or, without one, whether `*` selects it.
    pub(super) fn is_in(&self, table: Option<&Ident>) -> bool {
        match table {
            Some(table) => self.table.as_ref().is_some_and(|it| matches(table, it)),
            None => !self.is_merged,
        }
    }
}

/// The columns of one or more tables. Their order does not affect names.
pub(super) type Columns = BTreeSet<Column>;

/// The columns of one query.
#[derive(Default)]
pub(super) struct Scope {
    /// The columns of `FROM`.
    pub(super) inputs: Columns,
    /// The aliases and plain columns of the select list. Only the clauses after `WHERE` see them.
    pub(super) outputs: Columns,
    /// The names of the nested fields and casts in the select list. Only an enclosing query sees them.
    pub(super) implied: Columns,
    /// Whether this is the scope of a table function's arguments or of a lateral subquery.
    pub(super) is_lateral: bool,
}

impl Scope {
    pub(super) fn reading(inputs: Columns) -> Self {
        Self { inputs, ..Self::default() }
    }

    /// Returns the columns of the query's result.
    pub(super) fn into_result(mut self) -> Columns {
        self.outputs.append(&mut self.implied);
        self.outputs
    }

    /// Looks for a name among the inputs, and then among the outputs.
    pub(super) fn find(&self, table: Option<&Ident>, name: &Ident) -> Vec<&Column> {
        let inputs = find(&self.inputs, table, name);
        if inputs.is_empty() { find(&self.outputs, table, name) } else { inputs }
    }

    pub(super) fn has_exactly(&self, name: &str) -> bool {
        self.inputs.iter().chain(&self.outputs).any(|it| it.name == name)
    }
}

/// Returns whether a written name can mean `name`. Case matters only in quotes.
pub(super) fn matches(written: &Ident, name: &str) -> bool {
    written.value == name
        || written.quote_style.is_none() && written.value.eq_ignore_ascii_case(name)
}

/// Returns the columns that a name can mean. The exact spelling hides the others.
pub(super) fn find<'a>(
    columns: &'a Columns,
    table: Option<&Ident>,
    name: &Ident,
) -> Vec<&'a Column> {
    // Each spelling of a column of `USING` means the shared one.
    let is_shared =
        table.is_none() && columns.iter().any(|it| it.is_merged && it.name == name.value);
    let has_name = |it: &Column| {
        matches(name, &it.name) || is_shared && it.name.eq_ignore_ascii_case(&name.value)
    };
    let mut found: Vec<_> = columns.iter().filter(|it| has_name(it) && it.is_in(table)).collect();
    let mut prefer = |is_exact: &dyn Fn(&&Column) -> bool| {
        if found.iter().any(is_exact) {
            found.retain(is_exact);
        }
    };
    prefer(&|it| table.is_none_or(|table| it.table.as_ref() == Some(&table.value)));
    prefer(&|it| it.name == name.value);
    found
}

/// Gives a name the spelling that all the candidates have, if they agree.
pub(super) fn respell<'a>(written: &mut Ident, candidates: impl IntoIterator<Item = &'a String>) {
    let mut candidates = candidates.into_iter();
    if let Some(first) = candidates.next().filter(|first| candidates.all(|it| it == *first)) {
        written.value.clone_from(first);
    }
}

/// Works like [`respell`] for the unqualified name of one of these columns.
pub(super) fn respell_column(written: &mut Ident, columns: &Columns) {
    respell(written, find(columns, None, written).into_iter().map(|it| &it.name));
}

/// Returns the columns of a table with this name.
pub(super) fn qualified<'a>(table: &Ident, names: impl IntoIterator<Item = &'a String>) -> Columns {
    let column =
        |it: &String| Column { table: Some(table.value.clone()), ..Column::unqualified(it) };
    names.into_iter().map(column).collect()
}

/// Returns the columns of a table after its alias has been applied.
pub(super) fn aliased(columns: Columns, alias: Option<&TableAlias>) -> Columns {
    match alias {
        None => columns,
        Some(it) if it.columns.is_empty() => qualified(&it.name, columns.iter().map(|it| &it.name)),
        Some(it) => qualified(&it.name, it.columns.iter().map(|it| &it.name.value)),
    }
}

/// Returns the columns of `right` whose names `left` does not have in any case.
pub(super) fn others(mut right: Columns, left: &Columns) -> Columns {
    let names: BTreeSet<_> = left.iter().map(|it| it.name.to_ascii_lowercase()).collect();
    right.retain(|it| !names.contains(&it.name.to_ascii_lowercase()));
    right
}
