//! Tests of the schema registry, using the requests that the serializers of Kafka clients send.

use std::path::Path;

use serde_json::{Value, json};

use crate::http::request;
use crate::process::RunningTestServer;

/// Sends a registry request and returns the status and the JSON body of the response.
fn send_registry_request(served: &RunningTestServer, what: &str, body: &Value) -> (u16, Value) {
    let head = format!("{what} HTTP/1.1\r\nContent-Type: application/vnd.schemaregistry.v1+json");
    let answer = request(served, &head, body.to_string().as_bytes());
    (answer.status, answer.json())
}

/// Returns a request body with a record schema whose `fields` are all integers.
fn record(fields: &[&str]) -> Value {
    let fields: Vec<_> =
        fields.iter().map(|name| json!({ "name": name, "type": "int", "default": 0 })).collect();
    let schema = json!({ "type": "record", "name": "R", "fields": fields });
    json!({ "schema": schema.to_string() })
}

#[test]
fn ids_stay_and_are_never_given_again() {
    let place = tempfile::tempdir().unwrap();
    let start = |place: &Path| RunningTestServer::start(place, &[]);
    let mut served = start(place.path());
    let id = |served: &RunningTestServer, subject: &str, schema: &Value| {
        let (status, answer) =
            send_registry_request(served, &format!("POST /subjects/{subject}/versions"), schema);
        assert_eq!(status, 200, "{answer}");
        answer["id"].as_u64().unwrap()
    };
    let (one, two) = (record(&["a"]), record(&["a", "b"]));
    assert_eq!(id(&served, "x", &one), 1);
    assert_eq!(id(&served, "x", &two), 2);
    assert_eq!(id(&served, "y%2Fz", &one), 1, "the same schema");
    let broken = json!({ "schema": json!({ "type": "record", "name": "R", "fields": [
        { "name": "a", "type": "string" }
    ] }).to_string() });
    let (status, answer) = send_registry_request(&served, "POST /subjects/x/versions", &broken);
    assert_eq!((status, &answer["error_code"]), (409, &json!(409)));
    assert!(answer["message"].as_str().unwrap().contains("field a of R: int cannot"), "{answer}");

    assert_eq!(
        send_registry_request(&served, "DELETE /subjects/x?permanent=true", &json!(null)).0,
        404
    );
    assert_eq!(
        send_registry_request(&served, "DELETE /subjects/x", &json!(null)),
        (200, json!([1, 2]))
    );
    assert_eq!(
        send_registry_request(&served, "GET /schemas/ids/2", &json!(null)),
        (200, two.clone())
    );
    assert_eq!(
        send_registry_request(&served, "DELETE /subjects/x?permanent=true", &json!(null)).0,
        200
    );
    assert_eq!(
        send_registry_request(&served, "GET /schemas/ids/2", &json!(null)).1["error_code"],
        40403
    );

    assert_eq!(served.stop().0, 0);
    served = start(place.path());
    assert_eq!(
        send_registry_request(&served, "GET /subjects", &json!(null)),
        (200, json!(["y/z"]))
    );
    assert_eq!(id(&served, "x", &one), 1);
    assert_eq!(id(&served, "x", &two), 3, "2 was another schema's");
}

#[test]
fn who_registers_at_the_same_time_gets_a_version_of_his_own() {
    let served = RunningTestServer::fresh();
    let names: Vec<_> = (0..24).map(|number| format!("f{number}")).collect();
    let mut ids: Vec<_> = std::thread::scope(|scope| {
        let register = |name: &String| {
            let (status, answer) =
                send_registry_request(&served, "POST /subjects/x/versions", &record(&[name]));
            assert_eq!(status, 200, "{answer}");
            answer["id"].as_u64().unwrap()
        };
        let threads: Vec<_> =
            names.iter().map(|name| scope.spawn(move || register(name))).collect();
        threads.into_iter().map(|thread| thread.join().unwrap()).collect()
    });
    ids.sort_unstable();
    assert!(ids.iter().copied().eq(1..=24), "{ids:?}");
    let versions: Vec<_> = (1..=24).collect();
    assert_eq!(
        send_registry_request(&served, "GET /subjects/x/versions", &json!(null)),
        (200, json!(versions))
    );
}
