//! Macro expansion and the syntax quote.
//!
//! A syntax quote makes a macro hygienic: it qualifies each symbol with the namespace in which it resolves, so the caller's
//! locals cannot capture it, and a qualified symbol cannot be bound, so it cannot capture the caller's.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{RESERVED, parts};
use crate::builtins;
use crate::error::{Result, error};
use crate::machine::Machine;
use crate::memory::Cells;
use crate::meter::{Meter, Metered};
use crate::namespace::{Binding, Global, Namespaces};
use crate::task::{Host, run_to_end};
use crate::value::{Symbol, Text, Value};

/// Expands a form once, if it is the call of a macro.
pub(crate) fn expand(
    form: &Value,
    namespaces: &mut Namespaces,
    meter: &mut Meter,
) -> Result<Option<Value>> {
    let Value::List(list) = form else { return Ok(None) };
    let head = list.first().and_then(Value::as_symbol);
    let Some((_, &Binding::Macro(slot))) = head.and_then(|head| namespaces.resolve(&head.text))
    else {
        return Ok(None);
    };
    meter.charge(list.len())?;
    let (globals, mut machine) = (Arc::clone(&namespaces.globals), Machine::default());
    machine.start(Global::load(&globals, slot, meter)?.clone(), list.elements().skip(1).cloned());
    let expansion = run_to_end(&mut machine, &globals, &mut MacroHost(namespaces), meter);
    expansion.map(Some).map_err(|error| error.within("the expansion of a macro", form.location()))
}

/// Implements `macroexpand`, which runs when it is compiled.
pub(super) fn expand_quoted(
    quoted: &Value,
    times: usize,
    namespaces: &mut Namespaces,
    meter: &mut Meter,
) -> Result<Value> {
    let unquoted = argument_of("quote", quoted);
    let mut form =
        unquoted.ok_or_else(|| error!(Compile, "macroexpand needs a quoted form"))?.clone();
    for _ in 0..times {
        let Some(expansion) = expand(&form, namespaces, meter)? else { break };
        form = expansion;
    }
    Ok(form)
}

/// Returns the code that builds a template.
pub(super) fn syntax_quote(
    template: &Value,
    namespaces: &mut Namespaces,
    meter: &mut Meter,
) -> Result<Value> {
    Template { namespaces, meter, generated: BTreeMap::new() }.translate(template)
}

/// The host of macros. It provides only `gensym`, so compiling has no effects and gives the same code everywhere.
struct MacroHost<'a>(&'a mut Namespaces);

impl Host for MacroHost<'_> {
    fn call(&mut self, name: &str, arguments: &[Value], _: &mut Meter) -> Result<Value> {
        match (name, arguments) {
            ("gensym", []) => generate("G", self.0),
            ("gensym", [Value::Symbol(prefix)]) => generate(&prefix.text, self.0),
            ("gensym", [prefix]) => generate(prefix.as_text()?, self.0),
            _ => Err(error!(Host, "{name} is not available with these arguments in a macro")),
        }
    }
}

struct Template<'a> {
    namespaces: &'a mut Namespaces,
    meter: &'a mut Meter,
    /// The symbol that each `name#` stands for.
    generated: BTreeMap<String, Value>,
}

impl Metered for Template<'_> {
    fn meter(&mut self) -> &mut Meter {
        self.meter
    }
}

impl Template<'_> {
    fn translate(&mut self, form: &Value) -> Result<Value> {
        let call = |name, arguments: &[Value]| {
            Value::list([&[Value::Builtin(builtins::named(name))], arguments].concat())
        };
        self.nested(|this| match form {
            Value::Symbol(symbol) => {
                Ok(Value::list([Value::symbol("quote"), this.qualify(&symbol.text)?]))
            }
            _ if let Some(expression) = argument_of("unquote", form) => Ok(expression.clone()),
            _ if argument_of("unquote-splicing", form).is_some() => {
                Err(error!(Compile, "~@ is only allowed inside a collection"))
            }
            _ if let Some(inner) = argument_of("syntax-quote", form) => {
                let code = syntax_quote(inner, this.namespaces, this.meter)?;
                this.translate(&code)
            }
            Value::List(_) => this.concatenate(form),
            Value::Vector(_) => Ok(call("vec", &[this.concatenate(form)?])),
            Value::Set(_) => {
                let elements = Value::Vector(form.to_vector(this.meter)?);
                Ok(call("set", &[this.concatenate(&elements)?]))
            }
            Value::Map(map) => {
                let elements =
                    Value::Vector(Cells::gather(map.flatten().cloned(), this.meter)?.into());
                Ok(call(
                    "apply",
                    &[Value::Builtin(builtins::named("hash-map")), this.concatenate(&elements)?],
                ))
            }
            _ => Ok(form.clone()),
        })
    }

    /// Translates `(a b ~@c d)` to `(concat ['a 'b] c ['d])`.
    fn concatenate(&mut self, sequence: &Value) -> Result<Value> {
        let mut call = Cells::from(vec![Value::Builtin(builtins::named("concat"))]);
        for form in &*parts(sequence, self.meter)? {
            if let Some(spliced) = argument_of("unquote-splicing", form) {
                call.push(Value::list([Value::symbol("do"), spliced.clone()]));
                continue;
            }
            let element = self.translate(form)?;
            match call.last_mut() {
                Some(Value::Vector(run)) => run.push(element),
                _ => call.push(Value::vector([element])),
            }
        }
        Ok(Value::list(call.into_vec()))
    }

    fn qualify(&mut self, symbol: &Text) -> Result<Value> {
        let (namespace, name) = symbol.split_name();
        if let Some(prefix) = symbol.strip_suffix('#') {
            if !self.generated.contains_key(prefix) {
                self.generated.insert(prefix.to_owned(), generate(prefix, self.namespaces)?);
            }
            return Ok(self.generated[prefix].clone());
        }
        // The parameters of `#(…)` are bound by the reader, which cannot write `name#`.
        if RESERVED.contains(&name) || ["&", "_", "::"].contains(&name) || symbol.starts_with('%') {
            return Ok(Value::symbol(symbol));
        }
        let resolved = self.namespaces.resolve(symbol).map(|(namespace, _)| namespace);
        let namespace = resolved.or(namespace).unwrap_or(self.namespaces.current());
        Symbol::checked(&format!("{namespace}/{name}"), None)
    }
}

/// Returns a symbol that differs from all others that this interpreter has generated.
fn generate(prefix: &str, namespaces: &mut Namespaces) -> Result<Value> {
    Symbol::checked(&format!("{prefix:.64}__{}", namespaces.next_serial()), None)
}

/// Returns `x` if the form is `(name x)`.
fn argument_of<'a>(name: &str, form: &'a Value) -> Option<&'a Value> {
    let Value::List(list) = form else { return None };
    let mut elements = list.elements();
    (list.len() == 2 && elements.next()?.is_marker(name)).then(|| elements.next())?
}
