//! Writes the results of `SELECT` and `ASK` in the four formats of SPARQL 1.1.

use std::io::Write;

use crate::Result;
use crate::format::{write_all, write_quoted, write_term, write_xml, write_xml_datatype};
use crate::term::{STRING, Term, datatype_iri};

pub(crate) const MEDIA_TYPES: [(&str, ResultFormat); 6] = [
    ("application/sparql-results+json", ResultFormat::Json),
    ("application/sparql-results+xml", ResultFormat::Xml),
    ("text/csv", ResultFormat::Csv),
    ("text/tab-separated-values", ResultFormat::Tsv),
    ("application/json", ResultFormat::Json),
    ("application/xml", ResultFormat::Xml),
];

const XML_START: &str =
    "<?xml version=\"1.0\"?>\n<sparql xmlns=\"http://www.w3.org/2005/sparql-results#\">\n<head>";

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResultFormat {
    Json,
    Xml,
    Csv,
    Tsv,
}

pub(crate) struct SolutionSerializer<'a, W> {
    out: W,
    format: ResultFormat,
    /// The variables, whose names need no escaping in any format.
    names: &'a [String],
    has_rows: bool,
}

pub(crate) fn write_boolean(mut out: impl Write, format: ResultFormat, value: bool) -> Result<()> {
    Ok(match format {
        ResultFormat::Json => writeln!(out, r#"{{"head":{{}},"boolean":{value}}}"#),
        ResultFormat::Xml => {
            writeln!(out, "{XML_START}</head>\n<boolean>{value}</boolean>\n</sparql>")
        }
        ResultFormat::Csv => write!(out, "result\r\n{value}\r\n"),
        ResultFormat::Tsv => writeln!(out, "?result\n{value}"),
    }?)
}

impl<'a, W: Write> SolutionSerializer<'a, W> {
    pub(crate) fn new(mut out: W, format: ResultFormat, names: &'a [String]) -> Result<Self> {
        let ([start, end], [before, after], separator) = match format {
            ResultFormat::Json => {
                ([r#"{"head":{"vars":["#, r#"]},"results":{"bindings":["#], ["\""; 2], ",")
            }
            ResultFormat::Xml => {
                ([XML_START, "</head>\n<results>\n"], ["<variable name=\"", "\"/>"], "")
            }
            ResultFormat::Csv => (["", "\r\n"], [""; 2], ","),
            ResultFormat::Tsv => (["", "\n"], ["?", ""], "\t"),
        };
        let header: Vec<_> = names.iter().map(|name| [before, name, after].concat()).collect();
        write_all(&mut out, &[start, &header.join(separator), end])?;
        Ok(Self { out, format, names, has_rows: false })
    }

    pub(crate) fn write(&mut self, cells: &[Option<Term>]) -> Result<()> {
        let (out, mut is_first) = (&mut self.out, true);
        let (start, separator, end) = match self.format {
            ResultFormat::Json => (if self.has_rows { ",\n{" } else { "\n{" }, ",", "}"),
            ResultFormat::Xml => ("<result>", "", "</result>\n"),
            ResultFormat::Csv => ("", ",", "\r\n"),
            ResultFormat::Tsv => ("", "\t", "\n"),
        };
        self.has_rows = true;
        write_all(out, &[start])?;
        for (name, cell) in self.names.iter().zip(cells) {
            if (cell.is_some() || self.format != ResultFormat::Json)
                && !std::mem::take(&mut is_first)
            {
                write_all(out, &[separator])?;
            }
            let Some(term) = cell else { continue };
            match self.format {
                ResultFormat::Json => write_json_binding(out, name, term),
                ResultFormat::Xml => write_xml_binding(out, name, term),
                ResultFormat::Csv if term.text().contains(['"', ',', '\r', '\n']) => {
                    write_all(out, &["\"", &term.text().replace('"', "\"\""), "\""])
                }
                ResultFormat::Csv => write_all(out, &[term.text()]),
                ResultFormat::Tsv => write_term(out, term.text(), term.datatype()),
            }?;
        }
        write_all(out, &[end])
    }

    pub(crate) fn finish(mut self) -> Result<()> {
        match self.format {
            ResultFormat::Json => write_all(&mut self.out, &["]}}\n"]),
            ResultFormat::Xml => write_all(&mut self.out, &["</results>\n</sparql>\n"]),
            ResultFormat::Csv | ResultFormat::Tsv => Ok(()),
        }
    }
}

/// Returns the name that JSON and XML have for the kind of a term, and its value.
fn kind_and_value(term: &Term) -> (&'static str, &str) {
    match term.text() {
        text if term.is_literal() => ("literal", text),
        text => text.strip_prefix("_:").map_or(("uri", text), |label| ("bnode", label)),
    }
}

fn write_json_binding(out: &mut impl Write, name: &str, term: &Term) -> Result<()> {
    let (kind, value) = kind_and_value(term);
    write_all(out, &["\"", name, r#"":{"type":""#, kind, r#"","value":"#])?;
    write_quoted(out, value)?;
    match (term.language(), term.datatype()) {
        (Some(language), _) => write_all(out, &[r#","xml:lang":""#, language, "\"}"]),
        (_, "" | STRING) => write_all(out, &["}"]),
        (_, datatype) => write_all(out, &[r#","datatype":""#, &datatype_iri(datatype), "\"}"]),
    }
}

fn write_xml_binding(out: &mut impl Write, name: &str, term: &Term) -> Result<()> {
    let (kind, value) = kind_and_value(term);
    write_all(out, &["<binding name=\"", name, "\"><", kind])?;
    if term.is_literal() {
        write_xml_datatype(out, "datatype", term.datatype())?;
    }
    write_all(out, &[">"])?;
    write_xml(out, value)?;
    write_all(out, &["</", kind, "></binding>"])
}
