//! Compares RDFS entailment with the fixpoint of its rules, written as updates.

use pyralog_rdf::Error;

use crate::store::{MemoryStore, repeat};

const RULES: &str = "
    INSERT { ?s a ?c } WHERE { ?p rdfs:domain ?c . ?s ?p ?o };
    INSERT { ?o a ?c } WHERE { ?p rdfs:range ?c . ?s ?p ?o };
    INSERT { ?s ?q ?o } WHERE { ?p rdfs:subPropertyOf ?q . ?s ?p ?o };
    INSERT { ?s a ?d } WHERE { ?c rdfs:subClassOf ?d . ?s a ?c };
    INSERT { ?a ?p ?c } WHERE { VALUES ?p { rdfs:subClassOf rdfs:subPropertyOf } ?a ?p ?b . ?b ?p ?c }";

/// The rules that apply once. Only a stored predicate counts as the use of a property.
const REFLEXIVE: &str = "
    INSERT { ?c rdfs:subClassOf ?c . ?p rdfs:subPropertyOf ?p } WHERE {
        { [] a|rdfs:domain|rdfs:range|rdfs:subClassOf|^rdfs:subClassOf ?c }
        UNION { ?p rdfs:domain|rdfs:range|rdfs:subPropertyOf|^rdfs:subPropertyOf [] }
        UNION { GRAPH :stored { [] ?p [] } }
    }";

const PREDICATES: [&str; 7] =
    [":a", ":b", "rdf:type", "rdfs:subClassOf", "rdfs:subPropertyOf", "rdfs:domain", "rdfs:range"];

#[test]
fn every_pattern_matches_the_closure_of_a_random_graph() {
    let mut compared = 0;
    for seed in 0..120 {
        let random = std::cell::RefCell::new(fastrand::Rng::with_seed(seed));
        let pick = |terms: &[&'static str]| terms[random.borrow_mut().usize(..terms.len())];
        // The vocabulary is also described, as it is in ontologies that import it.
        let node = || pick(&[pick(&PREDICATES), ":a", ":b", ":c", ":d"]);
        let data = repeat(7, " . ", |_| {
            format!("{} {} {}", node(), pick(&PREDICATES), pick(&[node(), node(), node(), "1"]))
        });
        let (mut store, mut closure) = (MemoryStore::with(&data), MemoryStore::with(&data));
        store.has_entailment = true;
        closure.update("ADD DEFAULT TO :stored").unwrap();
        while closure.update(RULES).unwrap() > 0 {}
        closure.update(REFLEXIVE).unwrap();
        for mask in 0..16 {
            let term =
                |bit: u8, variable, constant| if mask & bit == 0 { variable } else { constant };
            let query = format!(
                "SELECT * {{ {} {} {} }}",
                term(1, "?s", node()),
                term(2, "?p", pick(&PREDICATES)),
                term(4, "?o", node())
            );
            let mut found = match store.rows(&query) {
                Err(Error::Unsupported(_)) => break,
                found => found.unwrap(),
            };
            let mut expected = closure.rows(&query).unwrap();
            found.sort();
            expected.sort();
            assert_eq!(found, expected, "seed {seed}: {query} on {data}");
            compared += 1;
        }
    }
    assert!(compared > 1700, "{compared}");
}

#[test]
fn each_graph_has_its_own_schema_and_a_deletion_takes_effect_at_once() {
    let mut store = MemoryStore::with(":x a :A . :A rdfs:subClassOf :B GRAPH :g { :y a :A }");
    store.has_entailment = true;
    store.check("SELECT ?s { { ?s a :B } UNION { GRAPH ?g { ?s a :B } } }", ":x");
    store.check("SELECT ?s { GRAPH ?g { ?s a :A } }", ":y");
    store.update("DELETE DATA { :A rdfs:subClassOf :B }").unwrap();
    store.check("SELECT ?s { ?s a :B }", "");
}
