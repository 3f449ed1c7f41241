//! Binds calls of declared functions and operators.

use std::sync::Arc;

use datafusion::arrow::compute::SortOptions;
use datafusion::arrow::datatypes::{Field, FieldRef};
use datafusion::logical_expr::expr::{
    AggregateFunction, NullTreatment, Sort, WindowFunction, WindowFunctionParams,
};
use datafusion::logical_expr::function::WindowUDFFieldArgs;
use datafusion::logical_expr::type_coercion::functions::{UDFCoercionExt, fields_with_udf};
use datafusion::logical_expr::{
    AggregateUDF, Expr, ReturnFieldArgs, ScalarUDF, WindowFunctionDefinition, WindowUDF, cast,
};
use pyralog_values::cast::Context;
use pyralog_values::key::Purpose;
use pyralog_values::{Error, Result, Type};

use super::comparison::{comparison_operator, known_elements};
use super::names::idents;
use super::scope::Clause;
use super::{ASOF_MARKER, Binder, Invocation, Typed};
use crate::ast::{
    self, DuplicateTreatment, FunctionArg, FunctionArgExpr, FunctionArgumentClause,
    FunctionArguments,
};
use crate::functions::{
    Call, Declaration, Implementation, Resolved, Volatility, built_in, from_datafusion,
    no_function, resolve,
};
use crate::syntax::{name, parse_expression, place};

/// The schemas by which a call can qualify a function.
const SCHEMAS: [&str; 3] = ["pg_catalog", "public", "information_schema"];

impl Binder<'_> {
    /// Calls the function or operator with a name whose parameters fit the arguments best.
    ///
    /// # Errors
    /// Fails if there is none, or if the choice is ambiguous.
    pub fn call(&mut self, function: &str, mut arguments: Vec<Typed>) -> Result<Typed> {
        if let (Some(operator), 2) = (comparison_operator(function), arguments.len()) {
            let right = arguments.swap_remove(1);
            return self.compare(arguments.swap_remove(0), operator, right).map(Typed::boolean);
        }
        self.invoke(function, arguments, &[], None)
    }

    /// Calls the first declaration with a name, without converting the arguments, and states the type of the result.
    ///
    /// # Errors
    /// Fails if there is no such declaration.
    pub fn call_as(
        &mut self,
        function: &str,
        arguments: Vec<Typed>,
        result: Type,
    ) -> Result<Typed> {
        let declaration = built_in()
            .named(function)
            .first()
            .cloned()
            .or_else(|| self.catalog.functions(function).into_iter().next());
        let declaration = declaration.ok_or_else(|| no_function(function, &arguments, &[]))?;
        Ok(self.computed(declaration, arguments, result))
    }

    fn computed(
        &mut self,
        declaration: Arc<Declaration>,
        arguments: Vec<Typed>,
        result: Type,
    ) -> Typed {
        self.volatile_calls += usize::from(declaration.volatility == Volatility::Volatile);
        let (values, types) = arguments.into_iter().map(|it| (it.expr, it.sql_type)).unzip();
        Typed::new(
            Call::new(declaration, types, result.clone(), self.environment).apply(values),
            result,
        )
    }

    fn declarations(&self, function: &str) -> Vec<Arc<Declaration>> {
        let mut all = Vec::<Arc<Declaration>>::new();
        let hides = |all: &[Arc<Declaration>], it: &Declaration| {
            all.iter().any(|earlier| earlier.signature.parameters == it.signature.parameters)
        };
        for declaration in self.catalog.functions(function) {
            all.extend((!hides(&all, &declaration)).then_some(declaration));
        }
        let visible: Vec<_> =
            built_in().named(function).iter().filter(|it| !hides(&all, it)).cloned().collect();
        all.extend(visible);
        all
    }

    /// Binds a call as it is written.
    pub(super) fn function(&mut self, call: &ast::Function) -> Result<Typed> {
        let (function, place) = match &idents(&call.name)[..] {
            [only] => (name(only), place(only.span)),
            [schema, last] if SCHEMAS.contains(&&*name(schema)) => (name(last), place(last.span)),
            _ => return Err(Error::new("3F000", format!("there is no function {}", call.name))),
        };
        self.written_call(&function, call).map_err(|it| it.at(place))
    }

    fn written_call(&mut self, function: &str, call: &ast::Function) -> Result<Typed> {
        let list = match &call.args {
            FunctionArguments::Subquery(query) if function == "array" => {
                return self.array_subquery(query);
            }
            _ if function == "row" => {
                return self.record_constructor(&ast::Expr::Function(call.clone()));
            }
            _ if function.starts_with('$')
                && function != ASOF_MARKER
                && self.arguments.is_none()
                && self.catalog.functions(function).is_empty() =>
            {
                return Err(Error::new("42883", format!("there is no function `{function}`")));
            }
            // `current_user` and the like can also be the names of fields.
            FunctionArguments::None
                if let Ok(field) = self.path(&idents(&call.name))
                    && field.is_foreign =>
            {
                return Ok(field.value);
            }
            FunctionArguments::None => return self.call(function, Vec::new()),
            FunctionArguments::List(list) if call.parameters == FunctionArguments::None => list,
            _ => return Err(Error::new("42601", format!("this call of `{function}` is invalid"))),
        };
        let declarations = self.declarations(function);
        let is_aggregate =
            declarations.iter().any(|it| matches!(it.implementation, Implementation::Aggregate(_)));
        let own_clause = self.level().clause;
        let clause = match (&call.over, is_aggregate) {
            (Some(_), _) if own_clause != Clause::Output => {
                return Err(own_clause.forbids("42P20", "window functions"));
            }
            (Some(_), _) => Clause::Grouped("a window function"),
            (None, true) => Clause::Plain("the arguments of an aggregate function"),
            (None, false) => own_clause,
        };
        let start = self.outer_references.len();
        let (arguments, names, mut invocation) = self.within(clause, |binder| {
            let (arguments, names) = binder.arguments_of(&list.args)?;
            Ok((arguments, names, binder.invocation(call, list)?))
        })?;
        let is_plain = invocation.window.is_none() && !is_aggregate;
        if is_plain
            && (invocation.is_distinct
                || invocation.filter.is_some()
                || !invocation.order.is_empty()
                || !invocation.within_group.is_empty())
        {
            return Err(Error::new("42809", format!("`{function}` is not an aggregate function")));
        }
        if let [FunctionArg::Unnamed(FunctionArgExpr::Wildcard)] = &list.args[..]
            && is_plain
            && !declarations.is_empty()
        {
            return Err(Error::new(
                "42809",
                format!("`{function}(*)` is not an aggregate function"),
            ));
        }
        if is_plain {
            return self.invoke(function, arguments, &names, None);
        }
        // An aggregate of only outer columns belongs to the nearest query that it refers to.
        let is_local = arguments
            .iter()
            .chain(invocation.within_group.iter().map(|it| &it.0))
            .map(|it| &it.expr)
            .chain(&invocation.filter)
            .any(Expr::any_column_refs);
        let levels = self.outer_references[start..]
            .iter()
            .map(|it| it.0)
            .filter(|it| *it < self.levels.len());
        let Some(level) = levels
            .max()
            .filter(|it| !is_local && invocation.window.is_none() && it + 1 < self.levels.len())
        else {
            return self.invoke(function, arguments, &names, Some(&invocation));
        };
        let mut arguments = arguments;
        let sorted =
            invocation.order.iter_mut().chain(&mut invocation.within_group).map(|it| &mut it.0);
        for expr in
            arguments.iter_mut().chain(sorted).map(|it| &mut it.expr).chain(&mut invocation.filter)
        {
            *expr = self.local(level, start, std::mem::take(expr))?;
        }
        let inner = self.levels.split_off(level + 1);
        let result = self.invoke(function, arguments, &names, Some(&invocation));
        self.levels.extend(inner);
        let Typed { expr, sql_type } = result?;
        Ok(Typed::new(self.outer(level, expr)?, sql_type))
    }

    /// Binds arguments. Also returns the names of the last ones, as far as they have any.
    pub(super) fn arguments_of(
        &mut self,
        written: &[FunctionArg],
    ) -> Result<(Vec<Typed>, Vec<String>)> {
        let (mut values, mut names) = (Vec::new(), Vec::new());
        for argument in written {
            let value = match argument {
                FunctionArg::Named { name: label, arg, .. } => {
                    names.push(name(label));
                    arg
                }
                FunctionArg::Unnamed(arg) if names.is_empty() => arg,
                _ => {
                    return Err(Error::new(
                        "42601",
                        "an argument without a name cannot follow one with a name",
                    ));
                }
            };
            match value {
                FunctionArgExpr::Expr(ast::Expr::Prefixed { prefix, value })
                    if name(prefix) == "variadic" =>
                {
                    spread(&self.expression(value)?, &mut values)?;
                }
                FunctionArgExpr::Expr(expr) => values.push(self.expression(expr)?),
                FunctionArgExpr::QualifiedWildcard(range) => {
                    values.push(self.whole_row(&idents(range))?);
                }
                FunctionArgExpr::Wildcard if written.len() == 1 => {}
                other => return Err(Error::new("42601", format!("{other} is not an argument"))),
            }
        }
        Ok((values, names))
    }

    fn invocation(
        &mut self,
        call: &ast::Function,
        list: &ast::FunctionArgumentList,
    ) -> Result<Invocation> {
        let (mut order, mut nulls) = (Vec::new(), call.null_treatment);
        for clause in &list.clauses {
            match clause {
                FunctionArgumentClause::OrderBy(keys) => order = self.sorted_values(keys)?,
                FunctionArgumentClause::IgnoreOrRespectNulls(treatment) => nulls = Some(*treatment),
                other => return Err(Error::unsupported(format!("{other} in a call"))),
            }
        }
        Ok(Invocation {
            is_distinct: list.duplicate_treatment == Some(DuplicateTreatment::Distinct),
            order,
            within_group: self.sorted_values(&call.within_group)?,
            filter: call.filter.as_ref().map(|it| self.predicate(it)).transpose()?,
            ignores_nulls: nulls == Some(ast::NullTreatment::IgnoreNulls),
            window: call.over.as_ref().map(|it| self.window_clause(it)).transpose()?,
        })
    }

    pub(super) fn sorted_values(
        &mut self,
        keys: &[ast::OrderByExpr],
    ) -> Result<Vec<(Typed, SortOptions)>> {
        keys.iter()
            .map(|it| {
                Ok((self.expression(&it.expr).and_then(|it| self.known(it))?, sort_options(it)))
            })
            .collect()
    }

    pub(super) fn sort_keys(&mut self, values: &[(Typed, SortOptions)]) -> Result<Vec<Sort>> {
        values
            .iter()
            .map(|(value, it)| {
                Ok(Sort::new(self.key(value, Purpose::Order)?.expr, !it.descending, it.nulls_first))
            })
            .collect()
    }

    /// Resolves a call, converts its arguments and applies its implementation.
    pub(super) fn invoke(
        &mut self,
        function: &str,
        arguments: Vec<Typed>,
        names: &[String],
        invocation: Option<&Invocation>,
    ) -> Result<Typed> {
        let arguments = match self.special(function, arguments)? {
            Ok(result) => return Ok(result),
            Err(arguments) => arguments,
        };
        let mut candidates = self.declarations(function);
        let is_window =
            |it: &Arc<Declaration>| matches!(it.implementation, Implementation::Window(_));
        let wants_window = invocation.is_some_and(|it| it.window.is_some() && it.order.is_empty());
        if candidates.iter().any(|it| is_window(it) == wants_window) {
            candidates.retain(|it| is_window(it) == wants_window);
        }
        let Resolved { declaration, arguments: sources, result } =
            match resolve(function, &candidates, &arguments, names) {
                Ok(resolved) => resolved,
                Err(error) => {
                    return self.cast_function(function, &arguments).unwrap_or(Err(error));
                }
            };
        let mut arguments: Vec<_> = arguments.into_iter().map(Some).collect();
        let mut converted = Vec::with_capacity(sources.len());
        for source in sources {
            let value = match source.value {
                Ok(position) => {
                    arguments[position].take().expect("each argument has one parameter")
                }
                Err(default) => Typed::text(default, Type::Unknown),
            };
            converted.push(match source.target {
                None => self.written(value)?,
                Some(to) if source.is_exact => self.unify(value, &to)?,
                Some(to) => self.coerce(value, &to.into(), Context::Assignment)?,
            });
        }
        let returns_set = declaration.signature.returns_set;
        let value = self.implementation(
            declaration,
            converted,
            if returns_set { result.array() } else { result },
            invocation,
        )?;
        if returns_set { self.set(function, value) } else { Ok(value) }
    }

    fn implementation(
        &mut self,
        declaration: Arc<Declaration>,
        arguments: Vec<Typed>,
        result: Type,
        invocation: Option<&Invocation>,
    ) -> Result<Typed> {
        let function = &declaration.signature.name;
        match (&declaration.implementation, invocation) {
            (Implementation::Aggregate(body), _) => {
                body(self, invocation.unwrap_or(&Invocation::default()), arguments)
            }
            (Implementation::Window(body), Some(invocation)) if invocation.window.is_some() => {
                body(self, invocation, arguments)
            }
            (Implementation::Window(_), _) => {
                Err(Error::new("42809", format!("the window function `{function}` needs OVER")))
            }
            (_, Some(invocation)) if invocation.window.is_some() => {
                Err(Error::new("42809", format!("`{function}` is not a window function")))
            }
            (Implementation::Rewrite(body), _) => body(self, arguments),
            (Implementation::BuiltIn(kernel), _) => {
                self.volatile_calls += usize::from(declaration.volatility == Volatility::Volatile);
                self.kernel(kernel, arguments, result)
            }
            (Implementation::Sql(text), _) => {
                let outer = self.arguments.replace(arguments);
                let value = parse_expression(text).and_then(|it| self.expression(&it));
                self.arguments = outer;
                self.coerce(value?, &result.into(), Context::Explicit)
            }
            _ => Ok(self.computed(declaration, arguments, result)),
        }
    }

    fn kernel(
        &mut self,
        kernel: &Arc<ScalarUDF>,
        arguments: Vec<Typed>,
        result: Type,
    ) -> Result<Typed> {
        let (values, fields) = coerced(&**kernel, arguments)?;
        let constants: Vec<_> = values.iter().map(Expr::as_literal).collect();
        let field = kernel
            .return_field_from_args(ReturnFieldArgs {
                arg_fields: &fields,
                scalar_arguments: &constants,
            })
            .map_err(from_datafusion)?;
        self.conform(kernel.call(values), field.data_type(), result)
    }

    /// Turns an array into rows of the current query, and returns the column of its elements.
    fn set(&mut self, function: &str, array: Typed) -> Result<Typed> {
        let clause = self.level().clause;
        let (Clause::Output, Some(element)) = (clause, array.sql_type.element()) else {
            return Err(clause.forbids("0A000", "set-returning functions"));
        };
        let column = self.new_column(function, element.arrow());
        Ok(Typed::new(self.level().sets.add(array.expr, column).into(), element.clone()))
    }

    pub(super) fn check_aggregate_allowed(&self, level: usize) -> Result<()> {
        match self.levels[level].clause {
            Clause::Output | Clause::Grouped(_) => Ok(()),
            other => Err(other.forbids("42803", "aggregate functions")),
        }
    }

    /// Adds a call of an aggregate function with the clauses of `invocation` to the query, and returns its result.
    ///
    /// # Errors
    /// Fails if the clause cannot have such a call.
    pub fn aggregate(
        &mut self,
        invocation: &Invocation,
        function: Arc<AggregateUDF>,
        arguments: Vec<Typed>,
        result: Type,
    ) -> Result<Typed> {
        self.check_aggregate_allowed(self.levels.len() - 1)?;
        let (values, fields) = coerced(&*function, arguments)?;
        let field = function.return_field(&fields).map_err(from_datafusion)?;
        if invocation.window.is_some() {
            return self.over(invocation, function.into(), (values, &field), result);
        }
        let column = self.new_column(function.name(), field.data_type().clone());
        let (filter, order) =
            (invocation.filter.clone().map(Box::new), self.sort_keys(&invocation.order)?);
        let nulls = invocation.ignores_nulls.then_some(NullTreatment::IgnoreNulls);
        let call = AggregateFunction::new_udf(
            function,
            values,
            invocation.is_distinct,
            filter,
            order,
            nulls,
        );
        let column = self.level().aggregates.add(Expr::AggregateFunction(call), column);
        self.conform(column.into(), field.data_type(), result)
    }

    /// Works like [`Self::aggregate`] for a window function.
    ///
    /// # Errors
    /// Fails if the call has no window.
    pub fn window(
        &mut self,
        invocation: &Invocation,
        function: Arc<WindowUDF>,
        arguments: Vec<Typed>,
        result: Type,
    ) -> Result<Typed> {
        if invocation.is_distinct || invocation.filter.is_some() {
            return Err(Error::unsupported(format!("DISTINCT or FILTER in `{}`", function.name())));
        }
        let (values, fields) = coerced(&*function, arguments)?;
        let field =
            function.field(WindowUDFFieldArgs::new(&fields, "")).map_err(from_datafusion)?;
        self.over(invocation, function.into(), (values, &field), result)
    }

    fn over(
        &mut self,
        invocation: &Invocation,
        function: WindowFunctionDefinition,
        (args, field): (Vec<Expr>, &Field),
        result: Type,
    ) -> Result<Typed> {
        let Some(window) = invocation.window.clone().filter(|_| invocation.order.is_empty()) else {
            return Err(Error::unsupported("ORDER BY within the arguments of a window function")
                .hint("sort in the window"));
        };
        let column = self.new_column(function.name(), field.data_type().clone());
        let params = WindowFunctionParams {
            args,
            partition_by: window.partition,
            order_by: window.order,
            window_frame: window.frame,
            filter: invocation.filter.clone().map(Box::new),
            null_treatment: invocation.ignores_nulls.then_some(NullTreatment::IgnoreNulls),
            distinct: invocation.is_distinct,
        };
        let column =
            self.level().windows.add(WindowFunction { fun: function, params }.into(), column);
        self.conform(column.into(), field.data_type(), result)
    }
}

/// Appends the elements of a `VARIADIC` array, in all its dimensions.
fn spread(array: &Typed, values: &mut Vec<Typed>) -> Result<()> {
    let elements = array.sql_type.element().map(|it| known_elements(array, it)).transpose()?;
    let unknown = || Error::unsupported("VARIADIC with a null or a computed array");
    for element in elements.flatten().ok_or_else(unknown)? {
        if element.sql_type.element().is_some() {
            spread(&element, values)?;
        } else {
            values.push(element);
        }
    }
    Ok(())
}

/// Returns the direction of a sort key. Nulls are greater than all values.
pub(super) fn sort_options(key: &ast::OrderByExpr) -> SortOptions {
    let descending = key.options.asc == Some(false);
    SortOptions { descending, nulls_first: key.options.nulls_first.unwrap_or(descending) }
}

/// Casts arguments to the Arrow types that a function of `DataFusion` needs, and also returns their fields.
fn coerced(
    function: &impl UDFCoercionExt,
    arguments: Vec<Typed>,
) -> Result<(Vec<Expr>, Vec<FieldRef>)> {
    let own: Vec<_> =
        arguments.iter().map(|it| Arc::new(Field::new("", it.sql_type.arrow(), true))).collect();
    let wanted = fields_with_udf(&own, function).map_err(from_datafusion)?;
    let values = arguments.into_iter().zip(own.iter().zip(&wanted)).map(
        |(value, (own, wanted))| match value.expr {
            expr if own.data_type() == wanted.data_type() => expr,
            Expr::Literal(literal, _)
                if let Ok(converted) = literal.cast_to(wanted.data_type()) =>
            {
                Expr::Literal(converted, None)
            }
            expr => cast(expr, wanted.data_type().clone()),
        },
    );
    Ok((values.collect(), wanted))
}
