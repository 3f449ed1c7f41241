//! Converts between the TCK's notation for values and the JSON of results.

use serde_json::{Map, Value as Json, json};

/// Parses a value. Ids are not part of the notation, so the nodes of a path are numbered.
pub(crate) fn parse(mut text: &str) -> Json {
    let value = take(&mut text);
    assert_eq!(text.trim(), "");
    value
}

fn accept(text: &mut &str, prefix: &str) -> bool {
    text.trim_start().strip_prefix(prefix).map(|rest| *text = rest).is_some()
}

fn word<'a>(text: &mut &'a str) -> &'a str {
    let (word, rest) = text.trim_start().split_at(
        text.trim_start()
            .find([' ', ',', ':', ')', ']', '}', '{'])
            .unwrap_or(text.trim_start().len()),
    );
    *text = rest;
    word.trim_matches('`')
}

fn sequence<T>(text: &mut &str, close: &str, item: impl Fn(&mut &str) -> T) -> Vec<T> {
    let mut items = Vec::new();
    while !accept(text, close) {
        items.push(item(text));
        accept(text, ",");
    }
    items
}

fn take(text: &mut &str) -> Json {
    if accept(text, "(") {
        let labels: Vec<_> = std::iter::from_fn(|| accept(text, ":").then(|| word(text))).collect();
        json!({ "id": 0, "labels": labels, "properties": properties(text, ")") })
    } else if accept(text, "[:") {
        json!({ "id": 0, "type": word(text), "src": 0, "dst": 0, "properties": properties(text, "]") })
    } else if accept(text, "[") {
        sequence(text, "]", take).into()
    } else if accept(text, "{") {
        let entries = sequence(text, "}", |text| {
            (word(text).to_owned(), accept(text, ":").then(|| take(text)).unwrap())
        });
        entries.into_iter().collect::<Map<_, _>>().into()
    } else if accept(text, "<") {
        path(text)
    } else if accept(text, "'") {
        string(text).into()
    } else {
        let word = word(text);
        let float = || word.parse::<f64>().ok().filter(|it| it.is_finite()).map(Json::from);
        serde_json::from_str(word).ok().or_else(float).unwrap_or_else(|| word.into())
    }
}

fn properties(text: &mut &str, close: &str) -> Json {
    sequence(text, close, take).pop().unwrap_or_else(|| json!({}))
}

fn path(text: &mut &str) -> Json {
    let (mut nodes, mut edges) = (vec![take(text)], Vec::new());
    while !accept(text, ">") {
        let (is_incoming, _) = (accept(text, "<"), accept(text, "-"));
        let (mut edge, _) = (take(text), accept(text, "->") || accept(text, "-"));
        let mut node = take(text);
        node["id"] = nodes.len().into();
        edge["src"] = (nodes.len() - usize::from(!is_incoming)).into();
        nodes.push(node);
        edges.push(edge);
    }
    json!({ "nodes": nodes, "relationships": edges })
}

fn string(text: &mut &str) -> String {
    let (mut string, mut characters) = (String::new(), text.chars());
    loop {
        string.push(match characters.next().unwrap() {
            '\'' => break,
            '\\' => match characters.next().unwrap() {
                'n' => '\n',
                't' => '\t',
                escaped => escaped,
            },
            other => other,
        });
    }
    *text = characters.as_str();
    string
}

/// Returns a text that is equal for the values that the TCK considers equal.
pub(crate) fn format(value: &Json, sorts_lists: bool) -> String {
    let inner = |it| format(it, sorts_lists);
    match value {
        Json::Array(items) => {
            let mut items: Vec<_> = items.iter().map(inner).collect();
            if sorts_lists {
                items.sort();
            }
            format!("[{}]", items.join(", "))
        }
        _ if value["id"].is_i64() && value["labels"].is_array() => {
            format!("({} {})", format(&value["labels"], true), inner(&value["properties"]))
        }
        _ if value["id"].is_i64() && value["src"].is_i64() => {
            format!("[:{} {}]", value["type"], inner(&value["properties"]))
        }
        _ if let (Json::Array(nodes), Json::Array(edges)) =
            (&value["nodes"], &value["relationships"]) =>
        {
            let steps = edges.iter().zip(nodes.windows(2)).map(|(edge, ends)| {
                let arrow = if edge["src"] == ends[0]["id"] { "->" } else { "<-" };
                [arrow, &inner(edge), &inner(&ends[1])].concat()
            });
            format!("<{}{}>", inner(&nodes[0]), steps.collect::<String>())
        }
        Json::Object(members) => {
            let mut members: Vec<_> =
                members.iter().map(|(key, it)| format!("{key}: {}", inner(it))).collect();
            members.sort();
            format!("{{{}}}", members.join(", "))
        }
        // Negative zero equals zero.
        Json::Number(number) if number.is_f64() => format!("{:?}", number.as_f64().unwrap() + 0.0),
        _ => value.to_string(),
    }
}
