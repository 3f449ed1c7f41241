//! Compiles bindings, with destructuring and type annotations.

use super::{Compiler, index, name_of, parts};
use crate::annotation::{Annotation, Type};
use crate::builtins::{self, BinaryFn};
use crate::bytecode::{Arguments, Op, Register, Shortcut};
use crate::error::{Result, error};
use crate::value::{Map, Value};

/// A pattern with an optional type: `x`, `[a b]` or `x :: Int`.
#[derive(Clone, Copy)]
pub(super) struct Binder<'a> {
    pub(super) pattern: &'a Value,
    pub(super) annotation: Option<&'a Value>,
}

impl<'a> Binder<'a> {
    /// Removes the first binder from `forms`.
    pub(super) fn take(forms: &mut &'a [Value]) -> Option<Self> {
        let (pattern, annotation, rest) = match *forms {
            [pattern, marker, annotation, rest @ ..] if marker.is_marker("::") => {
                (pattern, Some(annotation), rest)
            }
            [pattern, rest @ ..] => (pattern, None, rest),
            [] => return None,
        };
        *forms = rest;
        Some(Self { pattern, annotation })
    }
}

impl Compiler<'_> {
    /// Compiles the vector of a `let`.
    pub(super) fn bindings(&mut self, vector: &Value) -> Result<()> {
        let forms = parts(vector, self.meter)?;
        self.bind_all(&forms).map(drop)
    }

    /// Compiles pairs of a binder and an expression. Returns each binder with the register of its whole value.
    pub(super) fn bind_all<'a>(
        &mut self,
        mut forms: &'a [Value],
    ) -> Result<Vec<(Binder<'a>, Register)>> {
        let mut bound = Vec::new();
        while let Some(binder) = Binder::take(&mut forms) {
            let missing = || error!(Compile, "the binding of {} has no value", binder.pattern);
            let register = self.temporary(forms.split_off_first().ok_or_else(missing)?)?;
            self.bind_checked(binder, register)?;
            bound.push((binder, register));
        }
        Ok(bound)
    }

    pub(super) fn bind_checked(&mut self, binder: Binder<'_>, from: Register) -> Result<()> {
        self.located(binder.pattern, |this| {
            if let Some(form) = binder.annotation {
                let annotation = this.annotation(Some(binder.pattern), form)?;
                this.emit(Op::Check(from, annotation))?;
            }
            match binder.pattern {
                Value::Vector(_) => this.bind_sequence(binder.pattern, from),
                Value::Map(map) => this.bind_map(map, from),
                name => this.name(name, from),
            }
        })
    }

    /// Gives a register a name.
    pub(super) fn name(&mut self, symbol: &Value, register: Register) -> Result<()> {
        let name = name_of(symbol)?;
        if let (Some(_), short) = name.split_name() {
            return Err(error!(
                Compile,
                "cannot bind the qualified name {name}; in a macro, write {short}#"
            ));
        }
        if ["&", "::"].contains(&&**name) {
            return Err(error!(Compile, "unexpected {name}"));
        }
        self.scope.locals.push((name.clone(), register));
        Ok(())
    }

    pub(super) fn annotation(&mut self, subject: Option<&Value>, form: &Value) -> Result<u16> {
        let expected = Type::parse(form, self.namespaces, self.meter)?;
        let annotations = &mut self.scope.function.annotations;
        annotations.push(Annotation { subject: subject.cloned(), form: form.clone(), expected });
        index(annotations.len() - 1)
    }

    /// Applies a function to a register and a constant, and returns the new register of the result.
    pub(super) fn derive(
        &mut self,
        function: BinaryFn,
        from: Register,
        constant: &Value,
    ) -> Result<Register> {
        let to = self.allocate()?;
        self.constant(constant, to)?;
        self.emit(Op::Binary(to, from, to, function)).map(|()| to)
    }

    fn bind(&mut self, pattern: &Value, from: Register) -> Result<()> {
        self.bind_checked(Binder { pattern, annotation: None }, from)
    }

    /// Compiles `[a b & rest :as all]`.
    fn bind_sequence(&mut self, pattern: &Value, whole: Register) -> Result<()> {
        let all = parts(pattern, self.meter)?;
        let (mut forms, mut from) = (&*all, whole);
        if let [elements @ .., marker, name] = forms
            && marker.is_keyword("as")
        {
            self.name(name, whole)?;
            forms = elements;
        }
        if forms.iter().any(|form| form.is_marker("&")) {
            from = self.allocate()?;
            self.emit(Op::Unary(from, whole, builtins::seq))?;
        }
        let mut position = 0_usize;
        while let Some(binder) = Binder::take(&mut forms) {
            if let ([rest], true) = (forms, binder.pattern.is_marker("&")) {
                let register = self.derive(builtins::nthnext, from, &position.into())?;
                return self.bind(rest, register);
            }
            let register = self.derive(builtins::element, from, &position.into())?;
            self.bind_checked(binder, register)?;
            position += 1;
        }
        Ok(())
    }

    /// Compiles `{name key, :keys [names], :or {name default}, :as all}`.
    fn bind_map(&mut self, pattern: &Map, whole: Register) -> Result<()> {
        let from = self.allocate()?;
        self.emit(Op::Unary(from, whole, builtins::keyword_arguments))?;
        let defaults = match pattern.get(&Value::keyword("or"), self.meter)? {
            None => &Map::default(),
            Some(Value::Map(defaults)) => defaults,
            Some(other) => return Err(error!(Compile, "expected a map after :or, found {other}")),
        };
        for (left, right) in pattern.entries() {
            let Value::Keyword(option) = left else {
                self.bind_entry(left, right, defaults, from)?;
                continue;
            };
            let key_of: fn(&str) -> Value = match &**option {
                "keys" => Value::keyword,
                "strs" => |name| name.into(),
                "syms" => |name| Value::list([Value::symbol("quote"), Value::symbol(name)]),
                "or" => continue,
                "as" => {
                    self.name(right, from)?;
                    continue;
                }
                _ => return Err(error!(Compile, "unknown option {left} in a binding")),
            };
            for name in &*parts(right, self.meter)? {
                let name = name_of(name)?;
                self.bind_entry(
                    &Value::symbol(name.split_name().1),
                    &key_of(name),
                    defaults,
                    from,
                )?;
            }
        }
        Ok(())
    }

    fn bind_entry(
        &mut self,
        pattern: &Value,
        key: &Value,
        defaults: &Map,
        from: Register,
    ) -> Result<()> {
        let (to, default) = (self.allocate()?, defaults.get(pattern, self.meter)?);
        let op = self.scoped(|this| {
            if let (Value::Keyword(_), None) = (key, default) {
                return Ok(Op::Key(to, from, this.intern(key)?));
            }
            let registers =
                [from, this.operand(key)?, this.operand(default.unwrap_or(&Value::Nil))?];
            Ok(Op::Short(
                to,
                Arguments { registers, count: 3, moved: 0, shortcut: Shortcut::Get },
                builtins::named("get"),
            ))
        })?;
        self.emit(op)?;
        self.bind(pattern, to)
    }
}
