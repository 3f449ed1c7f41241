//! Resolves the unquoted names of temporary tables in any letter case.

use std::ops::ControlFlow::{self, Continue};

use datafusion::sql::parser::{CopyToSource, Statement};
use datafusion::sql::sqlparser::ast::{self, ObjectName, ObjectNamePart, ObjectType, VisitorMut};

use crate::rules;
use crate::session::{CATALOG, SCHEMA, Session};
use crate::statement::visit;

impl Session {
    /// Returns whether a name without a schema refers to a temporary or external table.
    #[must_use]
    pub fn is_temporary(&self, name: &ObjectName) -> bool {
        let (tables, mut name) = (self.temporary_tables(), name.clone());
        tables.respell(&mut name);
        matches!(&name.0[..], [ObjectNamePart::Identifier(it)] if tables.0.contains(&it.value))
    }

    fn temporary_tables(&self) -> Tables {
        let schema = self.context.catalog(CATALOG).and_then(|it| it.schema(SCHEMA));
        Tables(schema.map_or_default(|it| it.table_names()))
    }

    /// Gives each name of a temporary table the spelling with which it was created.
    pub(in crate::session) fn respell_tables(&self, statement: &mut Statement) {
        let mut tables = self.temporary_tables();
        if tables.0.is_empty() {
            return;
        }
        if let Statement::CopyTo(copy) = statement
            && let CopyToSource::Relation(name) = &mut copy.source
        {
            tables.respell(name);
        }
        visit(statement, &mut tables);
        // A `WITH` query hides a table of the same name.
        rules::respell_references(statement);
    }
}

struct Tables(Vec<String>);

impl Tables {
    fn respell(&self, name: &mut ObjectName) {
        if let [ObjectNamePart::Identifier(name)] = &mut name.0[..]
            && name.quote_style.is_none()
            && let [only] =
                self.0.iter().filter(|it| it.eq_ignore_ascii_case(&name.value)).collect::<Vec<_>>()
                    [..]
        {
            name.value.clone_from(only);
        }
    }
}

impl VisitorMut for Tables {
    type Break = ();

    fn pre_visit_statement(&mut self, statement: &mut ast::Statement) -> ControlFlow<()> {
        if let ast::Statement::Drop { object_type: ObjectType::Table, names, .. } = statement {
            for name in names {
                self.respell(name);
            }
        }
        Continue(())
    }

    fn pre_visit_relation(&mut self, name: &mut ObjectName) -> ControlFlow<()> {
        self.respell(name);
        Continue(())
    }
}
