//! Traverses syntax trees. Use these functions instead of those of `sqlparser`.
//!
//! Its traversal is generic over the visitor, and each visitor would add a copy of more than a thousand functions to the build. Here
//! all visitors share one copy, which calls them through a trait object.
#![expect(clippy::disallowed_methods, reason = "this module replaces them")]

use std::ops::ControlFlow::{self, Break, Continue};

use datafusion::sql::sqlparser::ast::{
    Expr, ObjectName, Query, Select, Statement, TableFactor, ValueWithSpan, Visit, VisitMut,
    Visitor, VisitorMut,
};

/// Calls a visitor for a node and its descendants.
pub fn walk<V: Visitor>(node: &impl Visit, visitor: &mut V) -> ControlFlow<V::Break> {
    let mut typed = Forwarder { visitor, result: None };
    let visitor: &mut dyn Visitor<Break = ()> = &mut typed;
    let _flow = node.visit(&mut Forwarder { visitor, result: None });
    typed.result.map_or(Continue(()), Break)
}

/// Like [`walk`], for a visitor that changes the nodes.
pub fn walk_mut<V: VisitorMut>(node: &mut impl VisitMut, visitor: &mut V) -> ControlFlow<V::Break> {
    let mut typed = Forwarder { visitor, result: None };
    let visitor: &mut dyn VisitorMut<Break = ()> = &mut typed;
    let _flow = node.visit(&mut Forwarder { visitor, result: None });
    typed.result.map_or(Continue(()), Break)
}

/// Calls `inspect` for each expression, before its operands.
pub fn visit_expressions<B>(
    node: &impl Visit,
    inspect: impl FnMut(&Expr) -> ControlFlow<B>,
) -> ControlFlow<B> {
    walk(node, &mut Expressions(inspect))
}

/// Calls `change` for each expression, after its operands.
pub fn visit_expressions_mut<B>(
    node: &mut impl VisitMut,
    change: impl FnMut(&mut Expr) -> ControlFlow<B>,
) -> ControlFlow<B> {
    walk_mut(node, &mut Expressions(change))
}

/// Calls `inspect` for the name of each table.
pub fn visit_relations<B>(
    node: &impl Visit,
    inspect: impl FnMut(&ObjectName) -> ControlFlow<B>,
) -> ControlFlow<B> {
    walk(node, &mut Relations(inspect))
}

/// Calls `change` for the name of each table.
pub fn visit_relations_mut<B>(
    node: &mut impl VisitMut,
    change: impl FnMut(&mut ObjectName) -> ControlFlow<B>,
) -> ControlFlow<B> {
    walk_mut(node, &mut Relations(change))
}

/// A visitor that keeps the value with which another one breaks, so that its own type of break is always `()`.
struct Forwarder<'a, V: ?Sized, B> {
    visitor: &'a mut V,
    result: Option<B>,
}

macro_rules! forward {
    ($($before:ident, $after:ident: $node:ty;)*) => {$(
        fn $before(&mut self, node: $node) -> ControlFlow<()> {
            self.visitor.$before(node).map_break(|it| self.result = Some(it))
        }

        fn $after(&mut self, node: $node) -> ControlFlow<()> {
            self.visitor.$after(node).map_break(|it| self.result = Some(it))
        }
    )*};
}

macro_rules! implement {
    ($visitor:ident $(, $mut:tt)?) => {
        #[deny(clippy::missing_trait_methods, reason = "a default method would skip the visitor")]
        impl<V: $visitor + ?Sized> $visitor for Forwarder<'_, V, V::Break> {
            type Break = ();

            forward! {
                pre_visit_query, post_visit_query: &$($mut)? Query;
                pre_visit_select, post_visit_select: &$($mut)? Select;
                pre_visit_relation, post_visit_relation: &$($mut)? ObjectName;
                pre_visit_table_factor, post_visit_table_factor: &$($mut)? TableFactor;
                pre_visit_expr, post_visit_expr: &$($mut)? Expr;
                pre_visit_statement, post_visit_statement: &$($mut)? Statement;
                pre_visit_value, post_visit_value: &$($mut)? ValueWithSpan;
            }
        }

        impl<B, F: FnMut(&$($mut)? ObjectName) -> ControlFlow<B>> $visitor for Relations<F> {
            type Break = B;

            fn pre_visit_relation(&mut self, name: &$($mut)? ObjectName) -> ControlFlow<B> {
                self.0(name)
            }
        }
    };
}

implement!(Visitor);
implement!(VisitorMut, mut);

struct Relations<F>(F);

struct Expressions<F>(F);

impl<B, F: FnMut(&Expr) -> ControlFlow<B>> Visitor for Expressions<F> {
    type Break = B;

    fn pre_visit_expr(&mut self, expr: &Expr) -> ControlFlow<B> {
        self.0(expr)
    }
}

impl<B, F: FnMut(&mut Expr) -> ControlFlow<B>> VisitorMut for Expressions<F> {
    type Break = B;

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<B> {
        self.0(expr)
    }
}
