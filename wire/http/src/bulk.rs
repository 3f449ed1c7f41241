//! Converts a request of Elasticsearch's bulk API to JSON records, and builds its response.
//!
//! A request alternates between a line with an action and a line with its document. A log can only add documents.

use pyralog_formats::limits::VALUE_BYTES_MAX;
use pyralog_wire::{ErrorCode, ErrorReply};
use serde_json::{Value, json};

use crate::api_error::ApiError;
use crate::body::check_converted_size;
use crate::json_line::{self, KeyPath};
use crate::limits::{BULK_ACTION_BYTES_MAX, BULK_ACTIONS_MAX};

/// Returns one record per line, and the response for the case that they are all appended. `time` is the field of the event time.
pub(crate) fn convert(
    body: &[u8],
    url_index: Option<&str>,
    time: &KeyPath,
) -> Result<(Vec<u8>, String), ApiError> {
    let mut lines =
        body.split(|it| *it == b'\n').zip(1..).filter(|it| !it.0.trim_ascii().is_empty());
    let (mut records, mut items, mut has_errors) =
        (Vec::with_capacity(body.len()), Vec::new(), false);
    while let Some((line, number)) = lines.next() {
        let invalid = |problem: &str| {
            ApiError::invalid(format!("line {number}: {problem}; nothing was appended"))
        };
        if items.len() == BULK_ACTIONS_MAX {
            let text = format!(
                "the request has more than {BULK_ACTIONS_MAX} actions: send smaller batches"
            );
            return Err(ErrorReply::new(ErrorCode::BatchTooLarge, text).into());
        }
        let (action, target) =
            action(line).ok_or_else(|| invalid("expected an action such as {\"index\":{}}"))?;
        let document = if action == "delete" {
            &[][..]
        } else {
            lines.next().ok_or_else(|| invalid("the action has no document"))?.0
        };
        let index = target.get("_index").cloned().or(url_index.map(Value::from));
        let names = [("_index", index.as_ref()), ("_id", target.get("_id"))];
        let outcome = match action {
            "index" | "create" => push_record(document, names, time, &mut records),
            _ => Err(format!("a log cannot {action} a document")),
        };
        check_converted_size(&records)?;
        has_errors |= outcome.is_err();
        items.push(match outcome {
            Ok(()) => format!(r#"{{"{action}":{{"status":201,"result":"created"}}}}"#),
            Err(reason) => json!({ action: { "status": 400, "error": { "type": "illegal_argument_exception", "reason": reason } } }).to_string(),
        });
    }
    Ok((records, format!(r#"{{"took":0,"errors":{has_errors},"items":[{}]}}"#, items.join(","))))
}

fn action(line: &[u8]) -> Option<(&'static str, Value)> {
    let mut object: Value =
        serde_json::from_slice(Some(line).filter(|it| it.len() <= BULK_ACTION_BYTES_MAX)?).ok()?;
    ["index", "create", "update", "delete"]
        .into_iter()
        .find_map(|name| Some((name, object.get_mut(name)?.take())))
}

/// Appends a document, preceded by the fields that name it.
fn push_record(
    document: &[u8],
    names: [(&str, Option<&Value>); 2],
    time: &KeyPath,
    records: &mut Vec<u8>,
) -> Result<(), String> {
    str::from_utf8(document).map_err(|_| "the document is not UTF-8")?;
    json_line::validate_json(document).map_err(|error| error.to_string())?;
    let members =
        document.trim_ascii().strip_prefix(b"{").ok_or("the document is not an object")?;
    time.time(document)?;
    let names: Vec<_> = names
        .into_iter()
        .filter_map(|(name, value)| Some(format!("\"{name}\":{}", value?)))
        .collect();
    let comma = if names.is_empty() || members.trim_ascii() == b"}" { "" } else { "," };
    let start = format!("{{{}{comma}", names.join(","));
    if start.len() + members.len() > VALUE_BYTES_MAX {
        return Err("the document exceeds 4 MiB".to_owned());
    }
    for part in [start.as_bytes(), members, b"\n"] {
        records.extend_from_slice(part);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn converted(body: &str) -> Result<(String, Value), ApiError> {
        let (records, response) =
            convert(body.as_bytes(), Some("web"), &"@timestamp".parse().unwrap())?;
        Ok((String::from_utf8(records).unwrap(), serde_json::from_str(&response).unwrap()))
    }

    #[test]
    fn an_invalid_item_costs_only_itself() {
        let body = [
            r#"{"index":{}}"#,
            r#"{"n":1.50}"#,
            r#"{"create":{"_index":"a","_id":"7"}}"#,
            "{ }\r",
            r#"{"index":{}}"#,
            r#"{"n":"#,
            r#"{"delete":{"_id":"7"}}"#,
            r#"{"update":{"_id":"7"}}"#,
            r#"{"doc":{}}"#,
            r#"{"index":{}}"#,
            r#"{"@timestamp":"soon"}"#,
            r#"{"index":{}}"#,
            "[1]",
        ];
        let (records, response) = converted(&body.join("\n")).unwrap();
        assert_eq!(records, "{\"_index\":\"web\",\"n\":1.50}\n{\"_index\":\"a\",\"_id\":\"7\" }\n");
        let items =
            response["items"].as_array().unwrap().iter().flat_map(|it| it.as_object().unwrap());
        let statuses: Vec<_> =
            items.map(|(action, it)| format!("{action} {}", it["status"])).collect();
        assert_eq!(
            statuses,
            [
                "index 201",
                "create 201",
                "index 400",
                "delete 400",
                "update 400",
                "index 400",
                "index 400"
            ]
        );
        assert_eq!(response["errors"], true);
    }

    #[test]
    fn a_line_that_is_no_action_fails_the_request() {
        for body in ["{\"index\":{}}\n{}\n{\"n\":1}\n{}", "{\"index\":{}}\n{}\n{\"index\":{}}\n"] {
            assert!(converted(body).unwrap_err().message().starts_with("line 3:"), "{body}");
        }
    }
}
