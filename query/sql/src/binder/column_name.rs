//! Names the columns of a result as `PostgreSQL` does.

use super::Binder;
use super::names::{dotted_names, idents};
use crate::ast::{AccessExpr, Expr, SelectItem, SetExpr, TrimWhereField};
use crate::declared_type;
use crate::syntax::name;

/// A name, and whether it is only a fallback that an enclosing cast replaces.
enum Name {
    Own(String),
    Fallback(String),
}

impl Binder<'_> {
    /// Returns the name of the column for an expression without an alias.
    #[must_use]
    pub fn column_name(expr: &Expr) -> String {
        let (Name::Own(name) | Name::Fallback(name)) = name_of(expr);
        name
    }
}

fn name_of(expr: &Expr) -> Name {
    let type_name = |it| {
        Name::Fallback(
            declared_type(it).map_or("?column?", |it| it.sql_type.internal_name()).to_owned(),
        )
    };
    let own = match expr {
        _ if let Some([.., last]) = dotted_names(expr) => return Name::Own(name(last)),
        Expr::Function(call) => return Name::Own(idents(&call.name).last().map_or_default(name)),
        Expr::Nested(inner) | Expr::Collate { expr: inner, .. } => return name_of(inner),
        Expr::CompoundFieldAccess { root, access_chain } => {
            let field = access_chain
                .iter()
                .rev()
                .find_map(|it| if let AccessExpr::Dot(field) = it { Some(field) } else { None });
            return name_of(field.unwrap_or(root));
        }
        Expr::Cast { expr, data_type, .. } => {
            return if let own @ Name::Own(_) = name_of(expr) { own } else { type_name(data_type) };
        }
        Expr::TypedString(it) => return type_name(&it.data_type),
        Expr::Interval(_) => return Name::Fallback("interval".to_owned()),
        Expr::Case { else_result, .. } => {
            return if let Some(own @ Name::Own(_)) = else_result.as_deref().map(name_of) {
                own
            } else {
                Name::Fallback("case".to_owned())
            };
        }
        Expr::Subquery(query) => {
            let mut body = &*query.body;
            while let SetExpr::SetOperation { left, .. } = body {
                body = left;
            }
            match body.as_select().and_then(|it| it.projection.first()) {
                Some(SelectItem::UnnamedExpr(expr)) => return Name::Own(Binder::column_name(expr)),
                Some(SelectItem::ExprWithAlias { alias, .. }) => return Name::Own(name(alias)),
                _ => "?column?",
            }
        }
        Expr::Exists { negated: false, .. } => "exists",
        Expr::Array(_) => "array",
        Expr::Tuple(_) => "row",
        Expr::Struct { .. } | Expr::Dictionary(_) => "struct",
        Expr::AtTimeZone { .. } => "timezone",
        Expr::Extract { .. } => "extract",
        Expr::Ceil { .. } => "ceil",
        Expr::Floor { .. } => "floor",
        Expr::Position { .. } => "position",
        Expr::Substring { shorthand: true, .. } => "substr",
        Expr::Substring { .. } => "substring",
        Expr::Overlay { .. } => "overlay",
        Expr::Trim { trim_where: Some(TrimWhereField::Leading), .. } => "ltrim",
        Expr::Trim { trim_where: Some(TrimWhereField::Trailing), .. } => "rtrim",
        Expr::Trim { .. } => "btrim",
        _ => return Name::Fallback("?column?".to_owned()),
    };
    Name::Own(own.to_owned())
}
