//! Tests the document functions. `PYRALOG_SUITES` names the directory with the unpacked public suites.
#![cfg(test)]

use pyralog_documents::limits::STACK_BYTES;
use pyralog_documents::{FUNCTIONS, Output, check_json, check_xml};
use serde_json::Value;

fn call(name: &str, arguments: &[&str]) -> Result<String, String> {
    let function = FUNCTIONS.into_iter().find(|it| it.name == name).unwrap();
    let run = || (function.compile)(arguments[function.program])?(arguments);
    Ok(match stacker::grow(STACK_BYTES, run).map_err(|it| it.to_string())? {
        Output::Text(text) => text.unwrap_or_else(|| "NULL".to_owned()),
        Output::Boolean(value) => value.to_string(),
        Output::List(items) => format!("[{}]", items.join(", ")),
    })
}

fn call_json(name: &str, arguments: &[&str]) -> Option<Value> {
    call(name, arguments).ok().map(|text| serde_json::from_str(&text).unwrap())
}

fn suite(file: &str) -> Value {
    let Ok(directory) = std::env::var("PYRALOG_SUITES") else {
        // No package registry has the suites, so CI cannot install them, and their absence is not a failure.
        eprintln!("SKIPPED: PYRALOG_SUITES is not set");
        return Value::Null;
    };
    serde_json::from_str(&std::fs::read_to_string(format!("{directory}/{file}")).unwrap()).unwrap()
}

#[test]
fn jsonpath_suite_passes() {
    let suite = suite("jsonpath/cts.json");
    let mut cases: Vec<_> = suite["tests"].as_array().into_iter().flatten().collect();
    println!("{} JSONPath cases", cases.len());
    cases.retain(|case| {
        let arguments = [&case["document"].to_string(), case["selector"].as_str().unwrap()];
        let agrees = |name, one: &str, any: &str| match (
            call_json(name, &arguments),
            case[any].as_array(),
        ) {
            (Some(found), Some(allowed)) => allowed.contains(&found),
            (found, _) => found.as_ref() == case.get(one) && case.get(any).is_none(),
        };
        !(agrees("json_path_query", "result", "results")
            && agrees("json_path_locations", "result_paths", "results_paths"))
    });
    assert!(cases.is_empty(), "{}", serde_json::json!(cases));
}

#[test]
fn json_patch_suite_passes() {
    for file in ["json-patch/tests.json", "json-patch/spec_tests.json"] {
        let suite = suite(file);
        let cases: Vec<_> =
            suite.as_array().into_iter().flatten().filter(|it| it["disabled"] != true).collect();
        println!("{} JSON Patch cases", cases.len());
        for case in cases {
            let found =
                call_json("json_patch", &[&case["doc"].to_string(), &case["patch"].to_string()]);
            assert_eq!(found.as_ref(), case.get("expected"), "{case}");
        }
    }
}

#[test]
fn numbers_and_key_order_are_preserved() {
    let document = r#"{"z":123456789012345678901234567890,"a":1.10}"#;
    assert_eq!(call("json_path_first", &[document, "$"]).unwrap(), document);
    assert_eq!(call("json_merge_patch", &[document, r#"{"b":null}"#]).unwrap(), document);
    let test = |value| {
        call(
            "json_patch",
            &[document, &format!(r#"[{{"op":"test","path":"/z","value":{value}}}]"#)],
        )
    };
    assert_eq!(test("12345678901234567890123456789e1").unwrap(), document);
    test("123456789012345678901234567891").unwrap_err();
}

#[test]
fn xpath_returns_nodes_as_xml() {
    let document = r#"<a xmlns:n="urn:n"><n:b c="1">x &amp; y</n:b><d/></a>"#;
    assert_eq!(
        call("xpath", &["/a/*", document]).unwrap(),
        r#"[<n:b xmlns:n="urn:n" c="1">x &amp; y</n:b>, <d/>]"#
    );
    assert_eq!(call("xpath_string", &["//m:b", document, r#"{"m":"urn:n"}"#]).unwrap(), "x & y");
    assert_eq!(call("xpath", &["/a/text()", "<a>x&amp;y<b/>z</a>"]).unwrap(), "[x&amp;y, z]");
    let cdata = "<a><b><![CDATA[<]]></b>x<![CDATA[y]]></a>";
    assert_eq!(call("xpath_string", &["/a", cdata]).unwrap(), "<xy");
    assert!(call("xpath", &["/a/text()", cdata]).unwrap_err().contains("CDATA"));
    for path in ["//m:b", "/none/@m:*", "m:f()", "$m:v"] {
        let error = call("xpath_exists", &[path, document]).unwrap_err();
        assert!(error.contains("prefix `m` is not defined"), "{path}: {error}");
    }
}

#[test]
fn xpath_stops_at_its_work_limit() {
    let document = format!("<a>{}</a>", "<b/>".repeat(300));
    assert_eq!(call("xpath_string", &["count(//b[../b])", &document]).unwrap(), "300");
    let error = call("xpath_string", &["//b[../b[../b[../b[../none]]]]", &document]).unwrap_err();
    assert!(error.contains("nodes that the path visits"), "{error}");
}

#[test]
fn entities_and_schema_references_do_not_read_files() {
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str, content: &str| {
        std::fs::write(folder.path().join(name), content).unwrap();
        format!("file://{}/{name}", folder.path().display())
    };
    let (text, dtd) = (file("text", "content"), file("a.dtd", r#"<!ENTITY e "content">"#));
    for doctype in [
        format!(r#"[<!ENTITY e SYSTEM "{text}">]"#),
        format!(r#"SYSTEM "{dtd}""#),
        format!(r#"[<!ENTITY % p SYSTEM "{dtd}"> %p;]"#),
    ] {
        let document = format!(r#"<?xml version="1.0"?><!DOCTYPE a {doctype}><a>&e;</a>"#);
        assert!(call("xpath_string", &["/a", &document]).unwrap_err().contains("invalid XML"));
    }
    let url = file("schema.json", r#"{"type": "integer"}"#);
    for keyword in ["$ref", "$dynamicRef", "$schema"] {
        let error = call("json_matches_schema", &[&format!(r#"{{"{keyword}":"{url}"}}"#), "1"]);
        assert!(error.unwrap_err().contains("unsupported"), "{keyword}");
    }
}

#[test]
fn schemas_are_exact_for_fractions_and_large_integers() {
    let matches =
        |schema, document: &str| call("json_matches_schema", &[schema, document]).unwrap();
    let amounts: Vec<_> = (0..2000).map(|it| format!("{}.{:02}", it / 100, it % 100)).collect();
    assert_eq!(
        matches(r#"{"items":{"multipleOf":0.01}}"#, &format!("[{}]", amounts.join(","))),
        "true"
    );
    for (schema, document, expected) in [
        (r#"{"items":{"multipleOf":0.01}}"#, "[19.99,19.995]", "false"),
        (r#"{"multipleOf":0.01,"allOf":[{"maximum":19}]}"#, "19.99", "false"),
        (r#"{"not":{"multipleOf":0.01}}"#, "-19.99", "false"),
        (r#"{"properties":{"const":{"multipleOf":0.05}}}"#, r#"{"const":0.35}"#, "true"),
        (r#"{"multipleOf":0.3}"#, "1e20", "false"),
        (r#"{"multipleOf":2}"#, "9007199254740993", "false"),
        (r#"{"multipleOf":3}"#, "9007199254740993", "true"),
        (r#"{"maximum":9223372036854775807}"#, "9223372036854775808", "false"),
        (r#"{"exclusiveMinimum":9007199254740992}"#, "9007199254740993", "true"),
    ] {
        assert_eq!(matches(schema, document), expected, "{schema} {document}");
    }
}

#[test]
fn filters_compare_large_integers_exactly() {
    let document =
        r#"[9007199254740993,"9007199254740993",9007199254740992,-9007199254740993,1e300,7]"#;
    for (filter, expected) in [
        ("@==9007199254740993", "[9007199254740993]"),
        ("@ == '9007199254740993' || @ > 9007199254740993", r#"["9007199254740993",1e300]"#),
        (
            "@ < -9007199254740992 || @ == 9.007199254740992e15",
            "[9007199254740992,-9007199254740993]",
        ),
        ("@ < $[0] && @ > 0", "[9007199254740992,7]"),
    ] {
        assert_eq!(
            call("json_path_query", &[document, &format!("$[?{filter}]")]).unwrap(),
            expected,
            "{filter}"
        );
    }
}

#[test]
fn schemas_validate_recursively() {
    let schema = r##"{"type":"array","items":{"$ref":"#"}}"##;
    assert_eq!(
        call("json_matches_schema", &[schema, &("[".repeat(100) + &"]".repeat(100))]).unwrap(),
        "true"
    );
    assert!(call("json_schema_errors", &[schema, "[1]"]).unwrap().contains("/0"));
    assert_eq!(call("json_matches_schema", &[r##"{"$ref":"#"}"##, "1"]).unwrap(), "false");
}

#[test]
fn excessive_input_is_rejected() {
    check_json(&("[".repeat(101) + &"]".repeat(101))).unwrap_err();
    check_json(r#""\ud800""#).unwrap_err();
    check_xml(&("<a>".repeat(5000) + &"</a>".repeat(5000))).unwrap_err();
    check_xml(r#"<!DOCTYPE a [<!ENTITY e "x">]><a>&e;</a>"#).unwrap_err();
    let copies = [r#"{"op":"copy","from":"","path":"/-"}"#; 40].join(",");
    let document = format!("[\"{}\"]", "x".repeat(1000));
    assert!(
        call("json_patch", &[&document, &format!("[{copies}]")]).unwrap_err().contains("limit")
    );
    assert!(
        call("json_path_query", &["[]", &format!("${}", "[0,0]".repeat(40))])
            .unwrap_err()
            .contains("limit")
    );
}

#[test]
fn a_small_input_cannot_cause_unbounded_work() {
    let attributes = (0..100_000).map(|it| format!(" a{it}='>'")).collect::<Vec<_>>().concat();
    for xml in ["<a b='/>'>".repeat(200_000), format!("<a{attributes}/>")] {
        assert!(check_xml(&xml).unwrap_err().to_string().contains("exceeds the limit"));
    }
    check_xml(&format!("<a>{}</a>", "<b/><c></c><!--<d>--><![CDATA[<e>]]><?f <g>?>".repeat(200)))
        .unwrap();
    for (draft, last) in [("draft/2020-12", true), ("draft-07", false)] {
        let step = |it: usize| {
            let next = serde_json::json!({"$ref": format!("#/definitions/{}", it + 1)});
            (it.to_string(), serde_json::json!({"allOf": [next, next], "format": "date"}))
        };
        let definitions: Value =
            (0..40).map(step).chain([("40".to_owned(), last.into())]).collect();
        let draft = format!("https://json-schema.org/{draft}/schema");
        let schema = serde_json::json!({"$schema": draft, "$ref": "#/definitions/0", "definitions": definitions});
        let error = call("json_matches_schema", &[&schema.to_string(), "1"]).unwrap_err();
        assert!(error.contains("steps of the validation"), "{error}");
    }
}

#[test]
fn formats_are_asserted_only_up_to_draft_7() {
    let matches = |schema| call("json_matches_schema", &[schema, r#"{"format":"x"}"#]).unwrap();
    assert_eq!(matches(r#"{"properties":{"format":{"format":"date"}}}"#), "true");
    let old = r#"{"$schema":"http://json-schema.org/draft-07/schema#","properties":{"format":{"format":"date"}}}"#;
    assert_eq!(matches(old), "false");
}
