//! Updates.

use crate::store::MemoryStore;

#[test]
fn a_transfer_from_a_missing_graph_keeps_the_destination() {
    let mut store = MemoryStore::with("GRAPH :g { :a :p :b }");
    for operation in ["MOVE", "COPY", "ADD"] {
        let error = store.update(&format!("{operation} :missing TO :g")).unwrap_err();
        assert_eq!(error.to_string(), "the graph <e:missing> does not exist");
        assert_eq!(
            store
                .update(&format!("{operation} SILENT :missing TO :g; {operation} :g TO :g"))
                .unwrap(),
            0
        );
    }
}

#[test]
fn all_deletions_precede_the_insertions() {
    let mut store = MemoryStore::with(":a :p :b . :b :p :a");
    store.update("DELETE { ?s :p ?o } INSERT { ?o :p ?s } WHERE { ?s :p ?o }").unwrap();
    store.check("SELECT * { ?s :p ?o }", ":a :b|:b :a");
}

#[test]
fn invalid_triples_are_errors_in_data_and_skipped_in_templates() {
    let mut store = MemoryStore::default();
    assert!(store.update("INSERT DATA { 1 :p :o }").is_err());
    let update =
        "INSERT { ?x :p :o . :s ?x :o . :s :p ?y GRAPH ?x { :s :p :o } } WHERE { BIND(1 AS ?x) }";
    assert_eq!(store.update(update).unwrap(), 0);
}
