//! Writes the content of an XML literal in Exclusive XML Canonicalization, with comments (RDF/XML, section 7.2.17).

use std::collections::BTreeMap;

/// An element or attribute name.
pub(super) struct XmlName {
    /// The name as written, with its prefix.
    pub(super) qualified: String,
    /// The namespace, which is empty if there is none.
    pub(super) namespace: String,
}

/// The state of an XML literal that is being read.
#[derive(Default)]
pub(super) struct XmlLiteral {
    /// The namespaces that each open element declares in the output, by prefix.
    declared: Vec<BTreeMap<String, String>>,
}

impl XmlName {
    pub(super) fn prefix(&self) -> &str {
        self.qualified.split_once(':').map_or("", |it| it.0)
    }

    pub(super) fn expanded(&self) -> (&str, &str) {
        (&self.namespace, self.qualified.split_once(':').map_or(&self.qualified, |it| it.1))
    }
}

impl XmlLiteral {
    /// Returns a start tag that declares only the namespaces that it uses and does not inherit.
    pub(super) fn open(
        &mut self,
        name: &XmlName,
        mut attributes: Vec<(XmlName, String)>,
    ) -> String {
        attributes.retain(|(it, _)| it.qualified != "xmlns" && it.prefix() != "xmlns");
        attributes.sort_by(|left, right| left.0.expanded().cmp(&right.0.expanded()));
        let inherited = |prefix: &str| {
            self.declared.iter().rev().find_map(|it| it.get(prefix)).map_or("", String::as_str)
        };
        let prefixed = attributes.iter().map(|it| &it.0).filter(|it| !it.prefix().is_empty());
        let declared: BTreeMap<_, _> = prefixed
            .chain([name])
            .filter(|it| it.prefix() != "xml" && inherited(it.prefix()) != it.namespace)
            .map(|it| (it.prefix().to_owned(), it.namespace.clone()))
            .collect();
        let mut tag = ["<", &name.qualified].concat();
        for (prefix, namespace) in &declared {
            tag += &attribute(["xmlns:", prefix].concat().trim_end_matches(':'), namespace);
        }
        tag.extend(attributes.iter().map(|(name, value)| attribute(&name.qualified, value)));
        self.declared.push(declared);
        tag + ">"
    }

    /// Closes an element, and returns whether it is a part of the literal.
    pub(super) fn close(&mut self) -> bool {
        self.declared.pop().is_some()
    }
}

/// Returns an attribute in its canonical form, after a space.
pub(super) fn attribute(name: &str, value: &str) -> String {
    let value = value.replace('&', "&amp;").replace('<', "&lt;").replace('"', "&quot;");
    let value = value.replace('\t', "&#x9;").replace('\n', "&#xA;").replace('\r', "&#xD;");
    format!(" {name}=\"{value}\"")
}

/// Returns a text in its canonical form.
pub(super) fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('\r', "&#xD;")
}
