//! Writes a schema in GraphQL's definition language.

use std::collections::BTreeMap;

use super::{Action, Entity, Form, Root, SCORE, SNIPPET, SNIPPET_MARK, SNIPPET_WORDS};
use crate::catalog::{Column, Table};
use crate::scalar::{CUSTOM_SCALARS, Scalar};

/// The suffixes of the types that belong to an entity.
pub(super) const TYPE_SUFFIXES: [&str; 17] = [
    "",
    "Filter",
    "Field",
    "Order",
    "Search",
    "Nearest",
    "Connection",
    "Edge",
    "Aggregate",
    "Totals",
    "Extremes",
    "Input",
    "Values",
    "Result",
    "Row",
    "Match",
    "Event",
];

/// The operators that all filters have, and that arguments such as `age_gt` can name.
const COMPARISONS: [&str; 6] = ["eq", "ne", "gt", "gte", "lt", "lte"];

/// One type for each scalar that GraphQL defines.
const BUILT_IN_SCALARS: [Scalar; 4] = [Scalar::Boolean, Scalar::Int, Scalar::Double, Scalar::Text];

const SHARED: &str = r#"
"Runs all fields of a mutation in one transaction."
directive @transaction on MUTATION
enum Direction { ASC DESC }
enum Metric { COSINE L2 INNER_PRODUCT }
enum Tokenizer { DEFAULT ENGLISH }
enum ChangeOperation { INSERT UPDATE DELETE TRUNCATE }
enum StartPosition { EARLIEST LATEST }
type PageInfo { hasNextPage: Boolean! hasPreviousPage: Boolean! startCursor: String endCursor: String }
"#;

/// The text of a schema.
struct Definitions<'a> {
    entities: &'a [Entity],
    text: String,
}

/// Returns the names of the types that do not belong to an entity.
pub(super) fn shared_names() -> impl Iterator<Item = String> {
    let names = "Query Mutation Subscription ID Direction Metric Tokenizer ChangeOperation StartPosition PageInfo";
    let scalars = scalars().flat_map(|it| [it.name().to_owned(), format!("{}Filter", it.name())]);
    names.split(' ').map(str::to_owned).chain(scalars)
}

fn scalars() -> impl Iterator<Item = Scalar> {
    BUILT_IN_SCALARS.into_iter().chain(CUSTOM_SCALARS.map(|it| it.0))
}

/// Returns whether a table has a column that statements can assign.
pub(super) fn has_input(table: &Table) -> bool {
    table.columns.iter().any(|it| it.is_writable)
}

pub(super) fn text(entities: &[Entity], roots: &BTreeMap<String, Root>) -> String {
    let mut all = Definitions { entities, text: SHARED.to_owned() };
    all.text
        .extend(CUSTOM_SCALARS.map(|(it, about)| format!("\"{about}\" scalar {}\n", it.name())));
    for scalar in scalars().filter(|it| it.is_comparable()) {
        let name = scalar.name();
        let own = match scalar {
            Scalar::Text => "like: String ilike: String match: String tokenizer: Tokenizer",
            Scalar::Json => "path: String",
            _ => "",
        };
        let fields = COMPARISONS.map(|it| format!("{it}: {name}"));
        let others = format!("in: [{name}!] isNull: Boolean {own}");
        all.define("input", &format!("{name}Filter"), fields.into_iter().chain([others]));
    }
    for entity in entities {
        all.object(entity);
        all.arguments(entity);
        all.aggregates(entity);
        all.mutations(entity);
    }
    let (mut queries, mut mutations, mut subscriptions) = (Vec::new(), Vec::new(), Vec::new());
    let mut has_events = vec![false; entities.len()];
    for (field, Root { entity: index, action, .. }) in roots {
        let entity @ Entity { name, .. } = &entities[*index];
        let (list, rest) = match action {
            Action::Read(form) => {
                (&mut queries, signature(entity, *form, &root_arguments(entity, *form)))
            }
            Action::Create if entity.table.key.is_empty() || !entity.table.privileges.update => {
                (&mut mutations, format!("(input: [{name}Input!]!): {name}Result"))
            }
            Action::Create => {
                (&mut mutations, format!("(input: [{name}Input!]! upsert: Boolean): {name}Result"))
            }
            Action::Update => {
                (&mut mutations, format!("(where: {name}Filter! set: {name}Values!): {name}Result"))
            }
            Action::Delete => (&mut mutations, format!("(where: {name}Filter!): {name}Result")),
            Action::Changes(_) | Action::Records => {
                if !std::mem::replace(&mut has_events[*index], true) {
                    all.events(entity, action);
                }
                (&mut subscriptions, subscription(entity, action))
            }
        };
        list.push(format!("{field}{rest}"));
    }
    if queries.is_empty() {
        queries.push(
            "\"Always null. The account can read no table or log.\" _empty: Boolean".to_owned(),
        );
    }
    for (name, fields) in
        [("Query", queries), ("Mutation", mutations), ("Subscription", subscriptions)]
    {
        all.define("type", name, fields);
    }
    all.text
}

impl Definitions<'_> {
    /// Adds a type if it has fields, and returns whether it has.
    fn define(&mut self, kind: &str, name: &str, fields: impl IntoIterator<Item = String>) -> bool {
        let fields = Vec::from_iter(fields).join("\n");
        if !fields.is_empty() {
            self.text.extend([kind, " ", name, " {\n", &fields, "\n}\n"]);
        }
        !fields.is_empty()
    }

    fn object(&mut self, entity: &Entity) {
        let name = &entity.name;
        let columns = entity.columns().map(|(field, column)| match column.scalar {
            // These can be null in any column: a document may be `null`, and `Float` has no NaN.
            Scalar::Json => format!("{field}(path: String): JSON"),
            scalar @ (Scalar::Real | Scalar::Double | Scalar::Tensor) => {
                format!("{field}: {}", scalar.name())
            }
            scalar => {
                format!("{field}: {}{}", scalar.name(), if column.is_required { "!" } else { "" })
            }
        });
        let links = entity.links.iter().map(|(field, (form, relation))| {
            format!("{field}{}", signature(&self.entities[relation.target], *form, ""))
        });
        let score = (!search_arguments(entity).is_empty()).then(|| format!("{SCORE}: Float"));
        let snippet = entity.table.columns.iter().any(|it| it.scalar.is_text()).then(|| {
            format!(
                r#"{SNIPPET}(words: Int! = {SNIPPET_WORDS} start: String! = "{SNIPPET_MARK}" end: String! = "{SNIPPET_MARK}"): String"#
            )
        });
        self.define(
            "type",
            name,
            columns.chain(links).chain(score).chain(snippet).collect::<Vec<_>>(),
        );
        if !entity.table.key.is_empty() {
            let fields = format!(
                "edges: [{name}Edge!]! nodes: [{name}!]! pageInfo: PageInfo! totalCount: Int!"
            );
            self.define("type", &format!("{name}Connection"), [fields]);
            self.define("type", &format!("{name}Edge"), [format!("cursor: String! node: {name}!")]);
        }
    }

    fn arguments(&mut self, entity: &Entity) {
        let name = &entity.name;
        let mut filters = fields(entity, |it| {
            it.scalar.is_comparable().then(|| format!("{}Filter", it.scalar.name()))
        });
        let links =
            entity.links.iter().filter(|(_, (form, _))| matches!(form, Form::One | Form::List));
        filters.extend(
            links.map(|(field, (_, it))| {
                format!("{field}: {}Filter", self.entities[it.target].name)
            }),
        );
        filters.push(format!("and: [{name}Filter!] or: [{name}Filter!] not: {name}Filter"));
        self.define("input", &format!("{name}Filter"), filters);
        self.define("enum", &format!("{name}Field"), entity.fields.clone());
        let mut input = |suffix, rest| {
            self.define(
                "input",
                &format!("{name}{suffix}"),
                [format!("field: {name}Field! {rest}")],
            )
        };
        input("Order", "direction: Direction = ASC");
        if entity.table.columns.iter().any(|it| it.scalar.is_text()) {
            input("Search", "query: String! tokenizer: Tokenizer = DEFAULT");
        }
        if entity.table.columns.iter().any(|it| it.scalar == Scalar::Vector) {
            input("Nearest", "vector: Vector! metric: Metric = COSINE");
        }
    }

    fn aggregates(&mut self, entity: &Entity) {
        let (name, mut members) = (&entity.name, vec!["count: Int!".to_owned()]);
        let totals = fields(entity, |it| Some(it.scalar.total()?.name().to_owned()));
        if self.define("type", &format!("{name}Totals"), totals) {
            members.push(format!("sum: {name}Totals! avg: {name}Totals!"));
        }
        let extremes = fields(entity, |it| Some(it.scalar.extreme()?.name().to_owned()));
        if self.define("type", &format!("{name}Extremes"), extremes) {
            members.push(format!("min: {name}Extremes! max: {name}Extremes!"));
        }
        self.define("type", &format!("{name}Aggregate"), members);
    }

    fn mutations(&mut self, entity: &Entity) {
        let (name, may) = (&entity.name, entity.table.privileges);
        let may_create = |it: &Entity| it.table.privileges.insert && has_input(&it.table);
        let values = fields(entity, |it| it.is_writable.then(|| it.scalar.name().to_owned()));
        if may_create(entity) {
            let nested = entity.links.iter().filter_map(|(field, (form, relation))| {
                let target = &self.entities[relation.target];
                match form {
                    _ if relation.junction.is_some() || !may_create(target) => None,
                    Form::One => Some(format!("{field}: {}Input", target.name)),
                    Form::List => Some(format!("{field}: [{}Input!]", target.name)),
                    _ => None,
                }
            });
            let members: Vec<_> = values.iter().cloned().chain(nested).collect();
            self.define("input", &format!("{name}Input"), members);
        }
        if may.update {
            self.define("input", &format!("{name}Values"), values);
        }
        if may.insert || may.update || may.delete {
            let rows = (!entity.table.key.is_empty()).then(|| format!("rows: [{name}!]!"));
            self.define(
                "type",
                &format!("{name}Result"),
                ["count: Int!".to_owned()].into_iter().chain(rows),
            );
        }
    }

    fn events(&mut self, entity: &Entity, action: &Action) {
        let name = &entity.name;
        let row = fields(entity, |it| it.is_in_events().then(|| it.scalar.name().to_owned()));
        self.define("type", &format!("{name}Row"), row);
        self.define("input", &format!("{name}Match"), match_fields(entity));
        let members = match action {
            Action::Records => format!("record: {name}Row!"),
            _ => format!("op: ChangeOperation! before: {name}Row after: {name}Row"),
        };
        self.define("type", &format!("{name}Event"), [format!("cursor: String! {members}")]);
    }
}

/// Returns a field for each column to which `type_of` gives a type.
fn fields(entity: &Entity, type_of: impl Fn(&Column) -> Option<String>) -> Vec<String> {
    entity.columns().filter_map(|(field, it)| Some(format!("{field}: {}", type_of(it)?))).collect()
}

fn match_fields(entity: &Entity) -> Vec<String> {
    fields(entity, |it| {
        (it.is_in_events() && it.scalar.has_one_text()).then(|| format!("[{}!]", it.scalar.name()))
    })
}

/// Returns the arguments and the type of a field that reads rows.
fn signature(entity: &Entity, form: Form, arguments: &str) -> String {
    let name = &entity.name;
    let (filter, order) =
        (format!("where: {name}Filter filter: {name}Filter"), format!("orderBy: [{name}Order!]"));
    match form {
        Form::One if arguments.is_empty() => format!(": {name}"),
        Form::One => format!("({arguments}): {name}"),
        Form::List => format!("({filter} {order} limit: Int offset: Int {arguments}): [{name}!]!"),
        Form::Connection => {
            format!(
                "({filter} {order} first: Int after: String last: Int before: String): {name}Connection!"
            )
        }
        Form::Aggregate => format!("({filter}): {name}Aggregate!"),
    }
}

/// Returns the arguments that a field of `Query` has in addition to those of a relation.
fn root_arguments(entity: &Entity, form: Form) -> String {
    let mut arguments = Vec::new();
    if form == Form::One {
        let types = entity.table.key.iter().map(|it| entity.table.columns[*it].scalar.name());
        arguments.extend(
            entity.key_fields().zip(types).map(|(field, name)| format!("{field}: {name}!")),
        );
    } else if form == Form::List {
        arguments = search_arguments(entity);
        for (field, column) in entity.columns().filter(|it| it.1.scalar.is_comparable()) {
            let name = column.scalar.name();
            arguments.extend(COMPARISONS.map(|operator| format!("{field}_{operator}: {name}")));
            arguments.push(format!("{field}_in: [{name}!]"));
            arguments.extend(column.scalar.is_text().then(|| format!("{field}_like: String")));
        }
    }
    arguments.join(" ")
}

fn search_arguments(Entity { name, table, .. }: &Entity) -> Vec<String> {
    let text =
        table.columns.iter().any(|it| it.scalar.is_text()).then(|| format!("search: {name}Search"));
    let has_vector = table.columns.iter().any(|it| it.scalar == Scalar::Vector);
    text.into_iter().chain(has_vector.then(|| format!("nearest: {name}Nearest"))).collect()
}

fn subscription(entity: &Entity, action: &Action) -> String {
    let name = &entity.name;
    let filter =
        if match_fields(entity).is_empty() { String::new() } else { format!("where: {name}Match") };
    let operations = if *action == Action::Records { "" } else { "op: [ChangeOperation!]" };
    format!("({filter} {operations} after: String from: StartPosition = LATEST): {name}Event!")
}
