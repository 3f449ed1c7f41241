//! Loads, dumps and result formats.

use pyralog_rdf::{Format, Result};

use crate::store::{MemoryStore, environment, repeat};

const RDF: &str = r#"<rdf:RDF xmlns:rdf="http://www.w3.org/1999/02/22-rdf-syntax-ns#" xmlns="e:">"#;

const TRIPLES: &str = r#":a a :T; :p "", " ", ""^^xsd:int, "01"^^xsd:int, "a\r\n\n\t\"\\<&>]]>é𝄞"@en-gb, "<b/>"^^rdf:XMLLiteral .
    <e:b?x=1&y=2> <http://e/1a.b> "x"^^<e:t?a&b>"#;

fn dump(store: &MemoryStore, graph: Option<&str>, format: Format) -> Result<Vec<u8>> {
    let mut out = Vec::new();
    pyralog_rdf::dump(store, graph, format, environment(), &mut out).map(|()| out)
}

#[test]
fn a_dump_loads_as_the_same_data_in_every_format() {
    for format in [Format::Turtle, Format::TriG, Format::NTriples, Format::NQuads, Format::RdfXml] {
        let graphs =
            if format.has_graphs() { format!("GRAPH :g {{ {TRIPLES} }}") } else { String::new() };
        let (store, mut copy) =
            (MemoryStore::with(&format!("{TRIPLES} {graphs}")), MemoryStore::default());
        copy.load(format, &dump(&store, None, format).unwrap()).unwrap();
        assert_eq!(copy.quads(), store.quads(), "{format:?}");
        let cycle = dump(&MemoryStore::with("_:a :q [ :q _:a ]"), None, format).unwrap();
        assert_eq!([(); 2].map(|()| copy.load(format, &cycle).unwrap()), [2, 2]);
        copy.check("SELECT (COUNT(*) AS ?n) { ?a :q/:q ?a }", r#""4"^^integer"#);
    }
}

#[test]
fn a_dump_fails_instead_of_losing_data() {
    for (data, graph, format, cause) in [
        ("GRAPH :g { :a :p 1 }", None, Format::Turtle, "has named graphs"),
        (":a :p 1", Some("e:g"), Format::Turtle, "does not exist"),
        (r#":a :p "\u0001""#, None, Format::RdfXml, "cannot represent the character"),
        (":a <http://e/1> 1", None, Format::RdfXml, "cannot represent the predicate"),
        (":a rdf:li 1", None, Format::RdfXml, "cannot represent the predicate"),
    ] {
        let error = dump(&MemoryStore::with(data), graph, format).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn every_truncation_of_an_xml_document_is_an_error() {
    let document = dump(&MemoryStore::with(":a :p 1, :b . :b :p 2"), None, Format::RdfXml).unwrap();
    for len in 0..document.trim_ascii_end().len() {
        assert!(MemoryStore::default().load(Format::RdfXml, &document[..len]).is_err(), "{len}");
    }
}

#[test]
fn xml_text_is_read_as_an_xml_processor_would() {
    let content =
        "<T xmlns:x='e:' rdf:about='&e;a' x:q='1\n2'><p> <![CDATA[<&]]>a<!-- -->b\r\n&#13;</p></T>";
    let document = format!("<!DOCTYPE rdf:RDF [<!ENTITY e \"e:\">]>{RDF}{content}</rdf:RDF>");
    let mut store = MemoryStore::default();
    store.load(Format::RdfXml, document.as_bytes()).unwrap();
    store.check("SELECT * { :a :p ?p; :q ?q }", r#"" <&ab\n\r" "1 2""#);
}

/// Checks that some property elements of `:a` load as the same triples as some Turtle.
fn check_properties(xml: &str, turtle: &str) {
    let prolog = r#"<?xml version="1.0" encoding="US-ASCII"?><!DOCTYPE r [<!ENTITY q '"e"'>]>"#;
    let node =
        "<rdf:Description rdf:about='e:a' xml:lang='en' xml:base='http://e/a/' xmlns:x='x:'>";
    let mut store = MemoryStore::default();
    let document = format!("{prolog}{RDF}{node}{xml}</rdf:Description></rdf:RDF>");
    store.load(Format::RdfXml, document.as_bytes()).unwrap();
    assert_eq!(store.quads(), MemoryStore::with(&format!(":a {turtle}")).quads());
}

#[test]
fn xml_literals_are_canonical() {
    for (content, expected) in [
        ("", ""),
        (" ", " "),
        ("<b xmlns=''>c</b>", "<b>c</b>"),
        ("<b><c/><c xmlns=''/></b>", r#"<b xmlns="e:"><c></c><c xmlns=""></c></b>"#),
        (
            "<x:b x:a='&q;' z='' xml:lang='' rdf:parseType='A'/>",
            r#"<x:b xmlns:rdf="http://www.w3.org/1999/02/22-rdf-syntax-ns#" xmlns:x="x:" z="" rdf:parseType="A" xml:lang="" x:a="&quot;e&quot;"></x:b>"#,
        ),
        ("&q;><![CDATA[&]]><!--c--><?p  d?>", r#""e"&gt;&amp;<!--c--><?p d?>"#),
    ] {
        for parse_type in ["Literal", "Other"] {
            check_properties(
                &format!("<p rdf:parseType='{parse_type}'>{content}</p><q>1</q>"),
                &format!(":p '{expected}'^^rdf:XMLLiteral; :q '1'@en"),
            );
        }
    }
    check_properties("<p rdf:parseType='Literal'/>", ":p ''^^rdf:XMLLiteral");
    let datatype = oxrdf::vocab::rdf::XML_LITERAL.as_str();
    check_properties(
        &format!("<p rdf:datatype='{datatype}'>&lt;b xmlns:y='y:'/></p>"),
        r#":p "<b xmlns:y='y:'/>"^^rdf:XMLLiteral"#,
    );
}

#[test]
fn xml_language_and_base_apply_to_their_element() {
    check_properties("<p xml:lang=''>&q;</p><p>b</p>", r#":p '"e"', 'b'@en"#);
    check_properties(
        "<p xml:base='b/' rdf:resource='c'/><p xml:base='d/' rdf:resource='c'/>",
        ":p <http://e/a/b/c>, <http://e/a/d/c>",
    );
}

#[test]
fn an_invalid_document_reports_its_cause() {
    let entities = repeat(40, "", |it| format!("<!ENTITY e{} \"&e{it};&e{it};\">", it + 1));
    let bomb = format!("<!DOCTYPE r [<!ENTITY e0 \"x\">{entities}]><r/>");
    for (format, content, cause) in [
        (Format::Turtle, &b"<a:1> <a:p> 1 .\n<a:2> <a:p> ."[..], "line 2, column 13"),
        (Format::NTriples, b"\xFF\xFE<\0", "UTF-16"),
        (
            Format::RdfXml,
            format!("{RDF}\n\n  <T rdf:about='a b'/>\n</rdf:RDF>").as_bytes(),
            "line 3, column 3",
        ),
        (Format::Turtle, b"\x28\xB5\x2F\xFD", "zstd: decompress it"),
        (Format::RdfXml, b"<?xml version='1.0' encoding='ISO-8859-1'?><r/>", "Only UTF-8"),
        (Format::RdfXml, b"<!DOCTYPE r [<!ENTITY e SYSTEM 'e'>]><r/>", "an entity must be"),
        (
            Format::RdfXml,
            format!("{RDF}<T><p rdf:parseType='Literal' rdf:resource='e:b'/>").as_bytes(),
            "only rdf:ID",
        ),
        (Format::RdfXml, bomb.as_bytes(), "can have 16 MiB"),
        (Format::RdfXml, format!("{RDF}{}", "<T><p>".repeat(5001)).as_bytes(), "can nest"),
    ] {
        let error = MemoryStore::default().load(format, content).unwrap_err().to_string();
        assert!(error.contains(cause), "{error}");
    }
}

#[test]
fn results_keep_carriage_returns() {
    for (media_type, expected) in [
        ("application/sparql-results+xml", "<literal>a&#13;b</literal>"),
        ("application/*", r#"{"x":{"type":"literal","value":"a\rb"}}"#),
        ("text/csv", "y,x\r\n,\"a\rb\"\r\n"),
    ] {
        let found = MemoryStore::default().result(
            r#"SELECT ?y ("a\rb" AS ?x) {}"#,
            media_type,
            environment(),
        );
        assert!(found.as_ref().unwrap().contains(expected), "{found:?}");
    }
}
