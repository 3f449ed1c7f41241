//! Bounds the work of an `XPath` evaluation.
//!
//! The library cannot be interrupted, but it calls functions that we define. So each location step gets a first predicate,
//! `[visit()]`, which is always true and therefore changes no position, and which fails once the budget is spent.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::rc::Rc;

use sxd_xpath::context::Evaluation;
use sxd_xpath::function::{Error, Function};
use sxd_xpath::{Context, Value};

use crate::error::{Result, check_limit};
use crate::interruption::check_interruption;
use crate::limits::XPATH_WORK_MAX;

const VISIT: &str = "pyralog-visit";
const NODE_TYPES: [&str; 4] = ["node", "text", "comment", "processing-instruction"];

/// An expression with the counting predicates, and the namespace prefixes that it uses.
pub(crate) struct MeteredPath {
    pub(crate) text: String,
    pub(crate) prefixes: BTreeSet<String>,
}

/// The work that an evaluation has done. Clones share the count.
#[derive(Clone, Default)]
pub(crate) struct Meter(Rc<Cell<usize>>);

impl MeteredPath {
    /// Rewrites a valid expression. Tokens are told apart as in section 3.7 of the `XPath` 1.0 recommendation.
    pub(crate) fn new(path: &str) -> Self {
        let (mut text, mut prefixes) = (String::new(), BTreeSet::new());
        let (mut rest, mut follows_operand, mut axis) = (path.trim_start(), false, "child");
        while !rest.is_empty() {
            let (token, after) = rest.split_at(token_len(rest));
            rest = after.trim_start();
            let is_name = token.starts_with(|it| it == '*' || is_name_start(it));
            if let Some((prefix, _)) = token
                .trim_start_matches('$')
                .split_once(':')
                .filter(|_| !token.starts_with(['"', '\'']))
            {
                prefixes.insert(prefix.to_owned());
            }
            let node_test = match token {
                "." => Some(("self", "node()".to_owned())),
                ".." => Some(("parent", "node()".to_owned())),
                _ if !is_name || follows_operand => None,
                _ if rest.starts_with("::") => {
                    (axis, rest) = (token, rest[2..].trim_start());
                    continue;
                }
                _ if !rest.starts_with('(') => Some((axis, token.to_owned())),
                _ if NODE_TYPES.contains(&token) => {
                    let (mut node_test, mut part) = (token.to_owned(), "");
                    while part != ")" && !rest.is_empty() {
                        (part, rest) = rest.split_at(token_len(rest));
                        node_test += part.trim();
                    }
                    rest = rest.trim_start();
                    Some((axis, node_test))
                }
                _ => None,
            };
            if let Some((step_axis, node_test)) = node_test {
                // Every node of the axis is counted, and only then tested, because a test that fails is work too.
                let filter = match step_axis {
                    "attribute" | "namespace" => format!("{node_test}[{VISIT}()]"),
                    _ => format!("node()[{VISIT}()][self::{node_test}]"),
                };
                text.extend([step_axis, "::", &filter]);
                (follows_operand, axis) = (true, "child");
                continue;
            }
            match token {
                "@" => axis = "attribute",
                "//" => text.extend(["/descendant-or-self::node()[", VISIT, "()]/"]),
                _ if is_name && follows_operand => text.extend([" ", token, " "]),
                _ => text += token,
            }
            follows_operand =
                token.starts_with(|it: char| it.is_ascii_digit() || ")].'\"$".contains(it));
        }
        Self { text, prefixes }
    }
}

impl Meter {
    pub(crate) fn install(&self, context: &mut Context<'_>) {
        context.set_function(VISIT, self.clone());
    }

    /// Fails if the budget is spent, or the query has ended.
    pub(crate) fn check(&self) -> Result<()> {
        check_interruption()?;
        check_limit("the number of nodes that the path visits", self.0.get(), XPATH_WORK_MAX)
    }
}

impl Function for Meter {
    fn evaluate<'d>(
        &self,
        _: &Evaluation<'_, 'd>,
        _: Vec<Value<'d>>,
    ) -> std::result::Result<Value<'d>, Error> {
        self.0.set(self.0.get() + 1);
        self.check().map(|()| Value::Boolean(true)).map_err(|error| Error::Other(error.to_string()))
    }
}

fn is_name_start(symbol: char) -> bool {
    symbol.is_ascii_alphabetic() || symbol == '_' || !symbol.is_ascii()
}

/// Returns the length of the first token, which is at least one character.
fn token_len(text: &str) -> usize {
    let end = |from: usize, continues: fn(char) -> bool| {
        text[from..].find(|it| !continues(it)).map_or(text.len(), |at| from + at)
    };
    let name_end =
        |from| end(from, |it| is_name_start(it) || it.is_ascii_digit() || "-.".contains(it));
    match text.as_bytes() {
        [quote @ (b'"' | b'\''), ..] => {
            text[1..].find(char::from(*quote)).map_or(text.len(), |at| at + 2)
        }
        [b'.', b'.', ..] | [b'/', b'/', ..] => 2,
        [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => {
            end(0, |it| it.is_ascii_digit() || it == '.')
        }
        [first, ..] if *first == b'$' || text.starts_with(is_name_start) => {
            let prefix = name_end(usize::from(*first == b'$'));
            match text.as_bytes()[prefix..] {
                [b':', b'*', ..] => prefix + 2,
                [b':', next, ..] if next != b':' => name_end(prefix + 1),
                _ => prefix,
            }
        }
        _ => 1,
    }
}
