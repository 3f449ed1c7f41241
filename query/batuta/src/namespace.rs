//! Namespaces, and the table of global values.
//!
//! Code refers to a global by its slot in the table, so a redefinition reaches existing callers. Only top-level forms define
//! globals, and running code sees a snapshot of the table. It therefore reads globals without a lock.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::error::{Result, error};
use crate::library::{self, LazyValue};
use crate::memory::Charge;
use crate::meter::Meter;
use crate::value::{Text, Value};

/// The namespace whose public names are visible everywhere.
pub(crate) const STANDARD: &str = "batuta";

/// The namespace in which a program starts.
const USER: &str = "user";

/// The estimated bytes of the tables of a namespace.
const NAMESPACE_BYTES: usize = 2048;

/// A slot of the table of globals.
#[derive(Clone, Debug)]
pub(crate) struct Global {
    name: Text,
    content: Content,
}

#[derive(Clone, Debug)]
enum Content {
    Declared,
    Assigned(Value),
    Lazy(LazyValue),
}

impl Global {
    #[inline]
    pub(crate) fn load<'a>(
        globals: &'a [Self],
        slot: usize,
        meter: &mut Meter,
    ) -> Result<&'a Value> {
        match globals.get(slot) {
            Some(Self { content: Content::Assigned(value), .. }) => Ok(value),
            Some(Self { content: Content::Lazy(lazy), .. }) => lazy.force(meter),
            Some(Self { name, .. }) => Err(error!(Compile, "{name} has no value yet")),
            None => Err(error!(
                Host,
                "the function is newer than this task, or from another interpreter"
            )),
        }
    }
}

/// The meaning of a global name.
#[derive(Clone, Debug)]
pub(crate) enum Binding {
    /// A value that cannot be redefined.
    Constant(Value),
    Variable(usize),
    Macro(usize),
    /// A form that the compiler implements.
    Special(&'static str),
}

/// The form that defines a global.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Definition {
    Public,
    Private,
    Macro,
}

impl Definition {
    /// Returns the kind of a form that defines a function or a macro.
    pub(crate) fn of_function(form: &str) -> Option<Self> {
        match form {
            "defn" => Some(Self::Public),
            "defn-" => Some(Self::Private),
            "defmacro" => Some(Self::Macro),
            _ => None,
        }
    }
}

#[derive(Clone, Debug, Default)]
struct Namespace {
    names: BTreeMap<String, Entry>,
    aliases: BTreeMap<String, Link>,
    /// The names that `:refer` has imported.
    referred: BTreeMap<String, Link>,
    /// Whether programs cannot add definitions, as in the standard library.
    is_sealed: bool,
    _charge: Charge,
}

#[derive(Clone, Debug)]
struct Entry {
    binding: Binding,
    is_private: bool,
    _charge: Charge,
}

/// The name of another namespace.
type Link = (Text, Charge);

/// All definitions of an interpreter. Clones share their tables until one of them changes.
#[derive(Clone, Debug)]
pub(crate) struct Namespaces {
    spaces: BTreeMap<String, Arc<Namespace>>,
    current: Text,
    pub(crate) globals: Arc<Vec<Global>>,
    /// The last number that a generated symbol or a compiled function has used or reserved.
    pub(crate) serial: u64,
}

impl Namespaces {
    pub(crate) fn new() -> Self {
        let spaces = BTreeMap::from([(STANDARD.to_owned(), Arc::default())]);
        Self { spaces, current: STANDARD.into(), globals: Arc::default(), serial: 0 }
    }

    pub(crate) fn current(&self) -> &Text {
        &self.current
    }

    pub(crate) fn contains(&self, namespace: &str) -> bool {
        self.spaces.contains_key(namespace)
    }

    pub(crate) fn next_serial(&mut self) -> u64 {
        self.serial += 1;
        self.serial
    }

    /// Makes a namespace current, and creates it if necessary.
    pub(crate) fn enter(&mut self, namespace: &Text) -> Result<()> {
        if self.spaces.get(&**namespace).is_some_and(|space| space.is_sealed) {
            return Err(error!(Compile, "{namespace} belongs to the standard library"));
        }
        self.current = namespace.clone();
        self.space(namespace);
        Ok(())
    }

    /// Forgets a namespace that has failed to load.
    pub(crate) fn remove(&mut self, namespace: &str) {
        self.spaces.remove(namespace);
    }

    /// Protects all existing namespaces from changes by programs, and enters a new namespace `user`.
    pub(crate) fn seal(&mut self) {
        self.spaces.values_mut().for_each(|space| Arc::make_mut(space).is_sealed = true);
        self.enter(&USER.into()).expect("the standard library has no namespace `user`");
    }

    /// Undoes [`Self::seal`].
    pub(crate) fn unseal(&mut self) {
        self.remove(USER);
        self.spaces.values_mut().for_each(|space| Arc::make_mut(space).is_sealed = false);
        self.current = STANDARD.into();
    }

    /// Binds a name, which is in the current namespace unless it is qualified.
    pub(crate) fn bind(&mut self, name: &Text, binding: Binding) {
        let (current, (namespace, name)) = (self.current.clone(), name.split_name());
        let entry = Entry { binding, is_private: false, _charge: Charge::new(name.len()) };
        self.space(namespace.unwrap_or(&current)).names.insert(name.to_owned(), entry);
    }

    /// Returns the slot of a name in the current namespace, and allocates one if the name is new.
    pub(crate) fn declare(&mut self, symbol: &Text, definition: Definition) -> Result<usize> {
        let (current, (namespace, name)) = (self.current.clone(), symbol.split_name());
        if namespace.is_some_and(|namespace| *namespace != *current) {
            return Err(error!(Compile, "cannot define {symbol} outside of its namespace"));
        }
        let slot = if let Some(Binding::Variable(slot) | Binding::Macro(slot)) =
            self.space(&current).names.get(name).map(|entry| &entry.binding)
        {
            *slot
        } else {
            let global = Global { name: symbol.clone(), content: Content::Declared };
            Arc::make_mut(&mut self.globals).push(global);
            self.globals.len() - 1
        };
        let binding = if definition == Definition::Macro {
            Binding::Macro(slot)
        } else {
            Binding::Variable(slot)
        };
        let is_private = definition == Definition::Private;
        let entry = Entry { binding, is_private, _charge: Charge::new(name.len()) };
        self.space(&current).names.insert(name.to_owned(), entry);
        Ok(slot)
    }

    pub(crate) fn assign(&mut self, slot: usize, value: Value) {
        Arc::make_mut(&mut self.globals)[slot].content = Content::Assigned(value);
    }

    pub(crate) fn assign_lazy(&mut self, slot: usize, value: LazyValue) {
        Arc::make_mut(&mut self.globals)[slot].content = Content::Lazy(value);
    }

    pub(crate) fn alias(&mut self, alias: &str, namespace: &Text) {
        let (current, link) = (self.current.clone(), (namespace.clone(), Charge::new(alias.len())));
        self.space(&current).aliases.insert(alias.to_owned(), link);
    }

    pub(crate) fn refer(&mut self, name: &str, namespace: &Text) -> Result<()> {
        self.find(namespace, name)
            .ok_or_else(|| error!(Compile, "{namespace} has no public {name}"))?;
        let (current, link) = (self.current.clone(), (namespace.clone(), Charge::new(name.len())));
        self.space(&current).referred.insert(name.to_owned(), link);
        Ok(())
    }

    /// Returns the namespace and the meaning of a symbol, as seen from the current namespace.
    pub(crate) fn resolve<'a>(&'a self, symbol: &'a Text) -> Option<(&'a str, &'a Binding)> {
        let here = self.spaces.get(&*self.current)?;
        match symbol.split_name() {
            (Some(alias), name) => {
                self.find(here.aliases.get(alias).map_or(alias, |it| &it.0), name)
            }
            (None, name) => (self.find(&self.current, name))
                .or_else(|| self.find(&here.referred.get(name)?.0, name))
                .or_else(|| self.find(STANDARD, name)),
        }
    }

    /// Returns the value of a symbol, unless it names a macro or has no value.
    pub(crate) fn value<'a>(&'a self, symbol: &'a Text) -> Option<&'a Value> {
        match self.resolve(symbol)?.1 {
            Binding::Constant(value) => Some(value),
            Binding::Variable(slot) => {
                Global::load(&self.globals, *slot, &mut library::meter()).ok()
            }
            Binding::Macro(_) | Binding::Special(_) => None,
        }
    }

    /// Returns the public names of a namespace in sorted order.
    pub(crate) fn public_names(&self, namespace: &str) -> Vec<String> {
        let names = self.spaces.get(namespace).into_iter().flat_map(|space| &space.names);
        names.filter(|(_, entry)| !entry.is_private).map(|(name, _)| name.clone()).collect()
    }

    /// Returns every symbol that resolves in the current namespace, in sorted order.
    pub(crate) fn visible_names(&self) -> Vec<String> {
        let here = &self.spaces[&*self.current];
        let mut names = self.public_names(STANDARD);
        names.extend(here.names.keys().chain(here.referred.keys()).cloned());
        let others =
            self.spaces.keys().filter(|name| ![STANDARD, &*self.current].contains(&name.as_str()));
        let aliases = here.aliases.iter().map(|(alias, link)| (alias, &*link.0));
        for (prefix, namespace) in others.map(|name| (name, name.as_str())).chain(aliases) {
            names
                .extend(self.public_names(namespace).iter().map(|name| format!("{prefix}/{name}")));
        }
        names.sort_unstable();
        names.dedup();
        names
    }

    fn find<'a>(&'a self, namespace: &'a str, name: &str) -> Option<(&'a str, &'a Binding)> {
        let entry = self.spaces.get(namespace)?.names.get(name)?;
        // The table of globals is truncated while a library definition is compiled, which hides the later definitions.
        let is_later = match entry.binding {
            Binding::Variable(slot) | Binding::Macro(slot) => slot >= self.globals.len(),
            Binding::Constant(_) | Binding::Special(_) => false,
        };
        let is_visible = !is_later && (!entry.is_private || *namespace == *self.current);
        is_visible.then_some((namespace, &entry.binding))
    }

    fn space(&mut self, namespace: &str) -> &mut Namespace {
        let create = || {
            Arc::new(Namespace { _charge: Charge::new(NAMESPACE_BYTES), ..Namespace::default() })
        };
        Arc::make_mut(self.spaces.entry(namespace.to_owned()).or_insert_with(create))
    }
}
