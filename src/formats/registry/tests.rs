//! End-to-end tests of the registry state machine. Each request's records are applied immediately.

use serde_json::{Value, json};

use super::*;

/// A registry that stores its records in memory.
#[derive(Default)]
pub(crate) struct Memory {
    pub(crate) image: RegistryImage,
    pub(crate) log: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl Memory {
    /// Sends a request, and returns the response status and body.
    pub(crate) fn request(&mut self, method: &str, url: &str, body: Value) -> (u16, Value) {
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        let operation = match routes::operation(method, path, query, body.to_string().as_bytes()) {
            Ok(operation) => operation,
            Err(problem) => return (problem.status(), problem.body()),
        };
        let answered = self.image.read(&operation, &RegistryEnvironment::default()).unwrap_or_else(|| {
            let WritePlan { records, response } = self.image.decide(&operation)?;
            for record in records {
                let (key, value) = record.encode();
                self.image.replay(Record::decode(&key, value.as_deref()).unwrap().unwrap());
                self.log.push((key, value));
            }
            Ok(response)
        });
        match answered {
            Ok(RegistryResponse::Json(value)) => (200, value),
            Ok(RegistryResponse::Text(text)) => (200, text.into()),
            Ok(RegistryResponse::Nothing) => (204, Value::Null),
            Err(problem) => (problem.status(), problem.body()),
        }
    }

    fn get(&mut self, url: &str) -> Value {
        self.request("GET", url, Value::Null).1
    }

    /// Registers an Avro record with these fields. Returns the schema ID, or the error code on failure.
    fn register(&mut self, subject: &str, fields: &str) -> i64 {
        let (_, answer) = self.request("POST", &format!("/subjects/{subject}/versions"), record(fields));
        answer["id"].as_i64().or(answer["error_code"].as_i64()).unwrap()
    }

    /// Simulates a restart by replaying the compacted log into a new registry.
    fn restarted(&self) -> Memory {
        let mut image = RegistryImage::default();
        for (index, (key, value)) in self.log.iter().enumerate() {
            if !self.log[index + 1..].iter().any(|(later, _)| later == key) {
                image.replay(Record::decode(key, value.as_deref()).unwrap().unwrap());
            }
        }
        Memory { image, log: self.log.clone() }
    }
}

/// Builds a request body for an Avro record. A field name that ends with `?` gets a default.
fn record(fields: &str) -> Value {
    let fields: Vec<Value> = fields
        .split_whitespace()
        .map(|name| match name.strip_suffix('?') {
            Some(name) => json!({"name": name, "type": "int", "default": 0}),
            None => json!({"name": name, "type": "int"}),
        })
        .collect();
    json!({"schema": json!({"type": "record", "name": "R", "fields": fields}).to_string()})
}

#[test]
fn subjects_with_the_same_schema_share_its_id() {
    let mut registry = Memory::default();
    assert_eq!([registry.register("a", "x"), registry.register("a", "x"), registry.register("b", "x")], [1, 1, 1]);
    assert_eq!([registry.register("b", "x y?"), registry.register(":.dev:a", "x")], [2, 1]);
    assert_eq!(registry.get("/subjects"), json!(["a", "b", ":.dev:a"]));
    assert_eq!(registry.get("/contexts/.dev/subjects"), json!([":.dev:a"]));
    assert_eq!(registry.get("/schemas/ids/1/subjects"), json!(["a", "b"]));
    assert_eq!(
        registry.get("/schemas/ids/1/versions"),
        json!([{"subject": "a", "version": 1}, {"subject": "b", "version": 1}])
    );
    assert_eq!(registry.get("/contexts"), json!([".", ".dev"]));
}

#[test]
fn incompatible_schema_is_rejected_with_reason() {
    let mut registry = Memory::default();
    registry.register("a", "x");
    let (status, answer) = registry.request("POST", "/subjects/a/versions", record("x y"));
    assert_eq!((status, &answer["error_code"]), (409, &json!(40901)));
    let message = answer["message"].as_str().unwrap();
    assert!(
        message.contains("field \"y\" of R has no default in the new schema, and version 1 lacks the field"),
        "{message}"
    );
    let check = |registry: &mut Memory, fields| {
        registry.request("POST", "/compatibility/subjects/a/versions/latest?verbose=true", record(fields)).1
    };
    assert_eq!(check(&mut registry, "x y")["is_compatible"], false);
    assert_eq!(check(&mut registry, "x y?"), json!({"is_compatible": true, "messages": []}));
    assert_eq!(
        registry.request("PUT", "/config/a", json!({"compatibility": "none"})).1,
        json!({"compatibility": "NONE"})
    );
    assert_eq!(registry.register("a", "x y"), 2);
    assert_eq!(registry.get("/config/a"), json!({"compatibilityLevel": "NONE"}));
    assert_eq!(registry.get("/config"), json!({"compatibilityLevel": "BACKWARD"}));
    assert_eq!(registry.get("/config/b")["error_code"], 40408);
    assert_eq!(registry.get("/config/b?defaultToGlobal=true"), json!({"compatibilityLevel": "BACKWARD"}));
    assert_eq!(registry.request("PUT", "/config", json!({"compatibility": "x"})).1["error_code"], 42203);
}

#[test]
fn compatibility_level_selects_versions_and_direction() {
    // Given the versions "x" and "x y?", check "x y" (default removed) and "y?" (field x removed).
    for (level, without_default, without_x) in [
        ("NONE", true, true),
        ("BACKWARD", true, true),
        ("BACKWARD_TRANSITIVE", false, true),
        ("FORWARD", true, false),
        ("FORWARD_TRANSITIVE", true, false),
        ("FULL", true, false),
        ("FULL_TRANSITIVE", false, false),
    ] {
        let mut registry = Memory::default();
        registry.register("a", "x");
        registry.register("a", "x y?");
        registry.request("PUT", "/config", json!({"compatibility": level}));
        let mut fits = |fields| {
            registry.request("POST", "/compatibility/subjects/a/versions", record(fields)).1["is_compatible"] == true
        };
        assert_eq!((fits("x y"), fits("y?")), (without_default, without_x), "{level}");
    }
}

#[test]
fn deleted_versions_are_hidden_but_their_ids_are_served() {
    let mut registry = Memory::default();
    registry.register("a", "x");
    registry.register("a", "x y?");
    assert_eq!(registry.request("DELETE", "/subjects/a/versions/2?permanent=true", Value::Null).1["error_code"], 40407);
    assert_eq!(registry.request("DELETE", "/subjects/a/versions/latest", Value::Null), (200, json!(2)));
    assert_eq!(registry.get("/subjects/a/versions"), json!([1]));
    assert_eq!(registry.get("/subjects/a/versions/latest")["version"], 1);
    assert_eq!(registry.get("/subjects/a/versions?deleted=true"), json!([1, 2]));
    assert_eq!(registry.get("/subjects/a/versions/2")["error_code"], 40402);
    assert_eq!(registry.get("/schemas/ids/2")["schemaType"], "AVRO");
    // Re-registering the schema reuses its ID and creates a new version, which replaces the deleted version.
    assert_eq!(registry.register("a", "x y?"), 2);
    assert_eq!(registry.get("/subjects/a/versions?deleted=true"), json!([1, 3]));
    assert_eq!(registry.request("DELETE", "/subjects/a", Value::Null), (200, json!([1, 3])));
    assert_eq!(registry.request("DELETE", "/subjects/a", Value::Null).1["error_code"], 40404);
    assert_eq!(registry.get("/subjects/a/versions")["error_code"], 40401);
    assert_eq!(registry.register("a", "z"), 3, "deleted versions do not count for compatibility");
    assert_eq!(registry.get("/subjects/a/versions"), json!([4]));
    registry.request("DELETE", "/subjects/a", Value::Null);
    assert_eq!(registry.request("DELETE", "/subjects/a?permanent=true", Value::Null).1, json!([1, 3, 4]));
    assert_eq!(registry.get("/schemas/ids/2")["error_code"], 40403);
    assert_eq!((registry.register("a", "x"), registry.get("/subjects/a/versions")), (4, json!([1])));
}

#[test]
fn state_survives_compaction_and_restart() {
    let mut registry = Memory::default();
    registry.register("a", "x");
    registry.register("a", "x y?");
    registry.request("DELETE", "/subjects/a", Value::Null);
    registry.register("a", "z");
    registry.register("b", "x");
    registry.request("PUT", "/config/b", json!({"compatibility": "FULL", "normalize": true}));
    registry.request("PUT", "/mode/b", json!({"mode": "READONLY"}));
    let mut other = registry.restarted();
    for url in ["/subjects", "/schemas?deleted=true", "/config/b", "/mode/b", "/schemas/ids/2", "/subjects/a/versions"]
    {
        assert_eq!(other.get(url), registry.get(url), "{url}");
    }
    assert_eq!(other.register("a", "z w?"), registry.register("a", "z w?"));
}

#[test]
fn readonly_and_import_modes_restrict_registration() {
    let mut registry = Memory::default();
    registry.register("a", "x");
    assert_eq!(registry.request("PUT", "/mode", json!({"mode": "READONLY"})).1, json!({"mode": "READONLY"}));
    assert_eq!(
        [registry.register("a", "x"), registry.register("a", "x y?"), registry.register("b", "x")],
        [1, 42205, 42205]
    );
    assert_eq!(registry.request("DELETE", "/subjects/a", Value::Null).1["error_code"], 42205);
    assert_eq!(
        registry.request("PUT", "/mode", json!({"mode": "IMPORT"})).1["error_code"],
        42205,
        "there is a subject"
    );
    assert_eq!(registry.request("PUT", "/mode/c", json!({"mode": "IMPORT"})).0, 200);
    let import = |id: i64, fields| {
        let mut body = record(fields);
        body["id"] = id.into();
        body["version"] = 5.into();
        body
    };
    assert_eq!(registry.request("POST", "/subjects/c/versions", import(70, "q")).1["id"], 70);
    assert_eq!(registry.request("POST", "/subjects/c/versions", import(70, "r")).1["error_code"], 42205);
    assert_eq!(registry.get("/subjects/c/versions"), json!([5]));
    assert_eq!(registry.register("c", "other"), 42205, "an import needs an id");
}

#[test]
fn referenced_version_cannot_be_deleted() {
    let mut registry = Memory::default();
    let line = json!({"schema": r#"{"type":"record","name":"Line","namespace":"a","fields":[]}"#});
    registry.request("POST", "/subjects/line/versions", line);
    let order = json!({
        "schema": r#"{"type":"record","name":"Order","namespace":"a","fields":[{"name":"l","type":"Line"}]}"#,
        "references": [{"name": "a.Line", "subject": "line", "version": -1}],
    });
    let (status, answer) = registry.request("POST", "/subjects/order/versions", order.clone());
    assert_eq!((status, &answer["references"][0]["version"]), (200, &json!(1)), "{answer}");
    assert_eq!(registry.get("/subjects/line/versions/1/referencedby"), json!([2]));
    assert_eq!(registry.request("DELETE", "/subjects/line/versions/1", Value::Null).1["error_code"], 42206);
    assert!(registry.get("/schemas/ids/2?format=resolved")["schema"].as_str().unwrap().contains(r#""name":"Line""#));
    let without = json!({"schema": order["schema"]});
    assert_eq!(registry.request("POST", "/subjects/order", without).1["error_code"], 42201, "the type is unknown");
    registry.request("DELETE", "/subjects/order", Value::Null);
    registry.request("DELETE", "/subjects/order?permanent=true", Value::Null);
    assert_eq!(registry.request("DELETE", "/subjects/line/versions/1", Value::Null), (200, json!(1)));
}

#[test]
fn protobuf_descriptor_and_text_are_the_same_schema() {
    let mut registry = Memory::default();
    let text = "syntax = \"proto3\"; package p; message A { int32 x = 1; A more = 2; }";
    let descriptor = protobuf::ProtoSchema::parse(text, &[]).unwrap().serialized();
    let post = |schema: &str| json!({"schemaType": "PROTOBUF", "schema": schema});
    let (_, registered) = registry.request("POST", "/subjects/a/versions?normalize=False", post(&descriptor));
    assert_eq!(registered["schema"], descriptor);
    // Looking up the same file as text finds the same schema.
    assert_eq!(registry.request("POST", "/subjects/a", post(text)).1["id"], 1);
    assert_eq!(registry.get("/schemas/ids/1?format=serialized")["schema"], descriptor);
    let stored = registry.get("/schemas/ids/1?format=ignore_extensions");
    assert!(stored["schema"].as_str().unwrap().starts_with("syntax = \"proto3\";\npackage p;"));
}

#[test]
fn id_lookup_succeeds_with_unrelated_subject_hint() {
    let mut registry = Memory::default();
    registry.register(":.dev:a", "x");
    registry.register("a", "y");
    for url in ["/schemas/ids/1", "/schemas/ids/1?subject=copied", "/contexts/.dev/schemas/ids/1?subject=other"] {
        assert_eq!(registry.request("GET", url, Value::Null).0, 200, "{url}");
    }
    assert!(registry.get("/schemas/ids/1?subject=%3A.dev%3Aa")["schema"].as_str().unwrap().contains("\"x\""));
    let guid = registry.get("/schemas/ids/1")["guid"].as_str().unwrap().to_owned();
    assert!(registry.get(&format!("/schemas/guids/{guid}"))["schema"].as_str().unwrap().contains("\"y\""));
    assert_eq!(registry.get(&format!("/schemas/guids/{guid}/ids")), json!([{"context": ".", "id": 1}]));
    assert_eq!(registry.get("/schemas/ids/9")["error_code"], 40403);
}

#[test]
fn config_falls_back_to_context_then_global() {
    let mut registry = Memory::default();
    registry.request("PUT", "/config", json!({"compatibility": "FULL"}));
    registry.request("PUT", "/contexts/.dev/config", json!({"compatibility": "NONE"}));
    let level = |registry: &mut Memory, subject: &str| {
        registry.get(&format!("/config/{subject}?defaultToGlobal=true"))["compatibilityLevel"].clone()
    };
    assert_eq!(
        [level(&mut registry, "a"), level(&mut registry, ":.dev:a"), level(&mut registry, ":.x:a")],
        ["FULL", "NONE", "FULL"]
    );
    assert_eq!(registry.request("DELETE", "/config", Value::Null).1, json!({"compatibilityLevel": "FULL"}));
    assert_eq!(level(&mut registry, "a"), "BACKWARD");
}
