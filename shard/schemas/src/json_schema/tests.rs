//! Tests of JSON Schema compatibility.

use super::*;

fn parse(text: &str) -> Schema {
    Schema::parse([("", text)].into_iter()).unwrap()
}

/// Returns whether `reader` accepts every document that `writer` accepts.
fn reads(writer: &str, reader: &str) -> bool {
    parse(reader).reads(&parse(writer)).is_ok()
}

fn object(properties: &str, more: &str) -> String {
    format!(r#"{{"type":"object","properties":{{{properties}}}{more}}}"#)
}

#[test]
fn properties_may_be_added_if_nobody_could_write_them_before() {
    let (a, both) = (r#""a":{"type":"string"}"#, r#""a":{"type":"string"},"b":{"type":"integer"}"#);
    let closed = r#","additionalProperties":false"#;
    assert!(reads(&object(a, closed), &object(both, closed)));
    assert!(!reads(&object(both, closed), &object(a, closed)));
    assert!(!reads(&object(a, ""), &object(both, "")), "b may have been a text");
    assert!(reads(&object(both, ""), &object(a, "")));
    let required = r#","required":["a"]"#;
    assert!(reads(&object(a, required), &object(a, "")));
    assert!(!reads(&object(a, ""), &object(a, required)));
    let pattern = r#","patternProperties":{"^b":{"type":"string"}},"additionalProperties":false"#;
    assert!(!reads(&object(a, pattern), &object(both, "")));
}

#[test]
fn a_keyword_has_to_follow_from_others() {
    let cases = [
        (r#"{"type":"integer"}"#, r#"{"type":"number"}"#, true),
        (r#"{"type":"number"}"#, r#"{"type":"integer"}"#, false),
        (r#"{"enum":["a"]}"#, r#"{"type":["string","null"],"title":"x","x-mine":1}"#, true),
        (r#"{"enum":["a"]}"#, r#"{"enum":["b","a"]}"#, true),
        (r#"{"enum":["a","c"]}"#, r#"{"enum":["b","a"]}"#, false),
        (r#"{"minimum":3}"#, r#"{"minimum":2.5}"#, true),
        (r#"{"minimum":2}"#, r#"{"minimum":3}"#, false),
        (r#"{"type":"string"}"#, r#"{"minimum":3}"#, true),
        (r#"{"minimum":3}"#, r#"{"exclusiveMinimum":3}"#, false),
        (
            r#"{"minimum":3,"exclusiveMinimum":true}"#,
            r#"{"minimum":3,"exclusiveMinimum":true}"#,
            true,
        ),
        (r#"{"type":"string","pattern":"a"}"#, r#"{"type":"string","pattern":"b"}"#, false),
        (r#"{"items":{"type":"integer"}}"#, r#"{"items":{"type":"number"}}"#, true),
        (r#"{"items":[{"type":"integer"}]}"#, r#"{"items":{"type":"integer"}}"#, false),
        ("{}", r#"{"contains":{}}"#, false),
        (r#"{"type":"null"}"#, r#"{"oneOf":[{"type":"null"},{"type":"string"}]}"#, true),
        (r#"{"type":"integer"}"#, r#"{"oneOf":[{"type":"integer"},{"type":"number"}]}"#, true),
        (
            r#"{"anyOf":[{"type":"null"},{"type":"integer"}]}"#,
            r#"{"type":["null","number"]}"#,
            true,
        ),
        (
            r#"{"anyOf":[{"type":"null"},{"type":"string"}]}"#,
            r#"{"type":["null","number"]}"#,
            false,
        ),
    ];
    for (writer, reader, expected) in cases {
        assert_eq!(reads(writer, reader), expected, "{writer} read with {reader}");
    }
}

/// Each line has a stricter schema and a more lenient one, with `'` for the quotation mark.
const WIDENINGS: &str = "
    {'multipleOf':0.3} < {'multipleOf':0.1}
    {'exclusiveMinimum':3} < {'minimum':3}
    {'maximum':2} < {'exclusiveMaximum':3}
    {'not':{'type':'number'}} < {'not':{'type':'integer'}}
    {'dependentRequired':{'a':['b','c']}} < {'dependentRequired':{'a':['b']}}
    {'dependencies':{'a':{'maxProperties':2}}} < {'dependencies':{'a':{'maxProperties':3}}}
    {'items':[{'type':'null'}],'additionalItems':false} < {'prefixItems':[{'type':'null'},{}],'items':false}
    {'contains':{'type':'null'},'minContains':2} < {'contains':{'type':'null'}}
    {'unevaluatedProperties':false} < {'properties':{'a':{'type':'null'}},'unevaluatedProperties':false}
    {'properties':{'x1':{}},'additionalProperties':false} < {'patternProperties':{'^x':{}},'additionalProperties':false}
    {'patternProperties':{'^x':{'type':'integer'}}} < {'properties':{'x1':{'type':'number'}}}
    {'type':'object','oneOf':[{'required':['a']}]} < {'type':'object','oneOf':[{'required':['a']},{'required':['b']}]}
    {'if':{'type':'string'},'then':{'maxLength':1}} < {'if':{'type':'string'},'then':{'maxLength':2}}";

fn widenings() -> impl Iterator<Item = [String; 2]> {
    let pairs = WIDENINGS.lines().filter_map(|line| line.trim().split_once(" < "));
    pairs.map(|pair| <[_; 2]>::from(pair).map(|it| it.replace('\'', "\"")))
}

#[test]
fn a_wider_schema_reads_a_narrower_one_but_not_the_reverse() {
    for [narrow, wide] in widenings() {
        assert_eq!((reads(&narrow, &wide), reads(&wide, &narrow)), (true, false), "{narrow}");
    }
}

#[test]
fn a_description_never_affects_compatibility() {
    for plain in widenings().flatten() {
        let described = plain.replace("{\"type", "{\"description\":\"inner\",\"type");
        let described = described.replacen('{', "{\"title\":\"outer\",", 1);
        assert!(reads(&plain, &described) && reads(&described, &plain), "{plain}");
    }
}

#[test]
fn a_property_with_a_default_may_become_required() {
    let property = r#""a":{"type":"string","default":""}"#;
    assert!(reads(&object(property, ""), &object(property, r#","required":["a"]"#)));
}

#[test]
fn the_deepest_comparison_fits_in_the_stack() {
    let chain = |kind: &str| {
        let link = |at: usize| {
            format!(r##""{at}":{{"properties":{{"a":{{"$ref":"#/$defs/{}"}}}}}}"##, at + 1)
        };
        let links = (0..1000).map(link).collect::<Vec<_>>().join(",");
        parse(&format!(
            r##"{{"$ref":"#/$defs/0","$defs":{{{links},"1000":{{"type":"{kind}"}}}}}}"##
        ))
    };
    assert!(chain("number").reads(&chain("integer")).unwrap_err().contains("too complex"));
}

#[test]
fn references_are_followed_also_into_themselves() {
    let list = |kind: &str| {
        format!(
            r##"{{"$ref":"#/definitions/list","definitions":{{"list":{{"type":"object","properties":{{
                "value":{{"type":"{kind}"}},"next":{{"$ref":"#/definitions/list"}}}}}}}}}}"##
        )
    };
    assert!(reads(&list("integer"), &list("number")));
    assert!(!reads(&list("number"), &list("integer")));
    assert!(!reads("{}", r##"{"$ref":"#/nowhere"}"##));

    let with = |other: &'static str| {
        let parts = [("other.json", other), ("", r#"{"$ref":"other.json"}"#)];
        Schema::parse(parts.into_iter()).unwrap()
    };
    let (narrow, wide) = (with(r#"{"type":"integer"}"#), with(r#"{"type":"number"}"#));
    assert!(wide.reads(&narrow).is_ok() && narrow.reads(&wide).is_err());
}

#[test]
fn what_is_no_schema_is_refused() {
    for text in ["", "7", r#"{"type":"strin"}"#, r#"{"properties":{"a":7}}"#, r#"{"required":"a"}"#]
    {
        Schema::parse([("", text)].into_iter()).expect_err(text);
    }
}
