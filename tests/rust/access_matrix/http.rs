//! The access tables for HTTP routes. Their rows are called in order.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

use regex::Regex;

use super::Access::{self, Cluster, Disabled, Filtered, Public, Team, Users};
use super::{ADMIN, OUTSIDER, OWNER, Outcome};

/// The method, path, body and required access of a request.
type Row = (&'static str, &'static str, &'static str, Access);

const SCHEMA: &str = r#"{"schema": "{\"type\": \"fixed\", \"name\": \"Wage\", \"size\": 4}"}"#;
const REFERENCE: &str =
    r#"{"schema": "[\"Wage\"]", "references": [{"name": "Wage", "subject": "a-data-value", "version": 1}]}"#;
const ALIAS: &str = r#"{"alias": "a-data-value"}"#;
const CONFIG: &str = r#"{"compatibility": "NONE"}"#;
const MODE: &str = r#"{"mode": "READWRITE"}"#;

/// The schema registry's routes. Only the administrator may use a team B subject that aliases or references a team A
/// subject.
const REGISTRY: &[Row] = &[
    ("POST", "/subjects/a-data-value/versions", SCHEMA, Team),
    ("GET", "/", "", Users),
    ("HEAD", "/", "", Users),
    ("POST", "/", "", Users),
    ("GET", "/schemas/types", "", Users),
    ("GET", "/v1/metadata/id", "", Users),
    ("GET", "/v1/metadata/version", "", Users),
    ("GET", "/contexts", "", Users),
    ("DELETE", "/contexts/.empty", "", Cluster),
    ("GET", "/subjects", "", Filtered),
    ("GET", "/schemas", "", Filtered),
    ("POST", "/subjects/a-data-value", SCHEMA, Team),
    ("GET", "/subjects/a-data-value/metadata", "", Team),
    ("GET", "/subjects/a-data-value/versions", "", Team),
    ("GET", "/subjects/a-data-value/versions/1", "", Team),
    ("GET", "/contexts/./subjects/a-data-value/versions/1", "", Team),
    ("GET", "/subjects/a-data-value/versions/1/schema", "", Team),
    ("GET", "/subjects/a-data-value/versions/1/referencedby", "", Team),
    ("GET", "/schemas/ids/1", "", Team),
    ("GET", "/schemas/ids/1?subject=b-data-value", "", Team),
    ("GET", "/contexts/no-dot/schemas/ids/1?subject=a-data-value", "", Disabled),
    ("GET", "/schemas/ids/1/schema", "", Team),
    ("GET", "/schemas/ids/1/subjects", "", Team),
    ("GET", "/schemas/ids/1/versions", "", Team),
    ("GET", "/schemas/guids/GUID", "", Team),
    ("GET", "/schemas/guids/GUID/ids", "", Team),
    ("POST", "/compatibility/subjects/a-data-value/versions", SCHEMA, Team),
    ("POST", "/compatibility/subjects/a-data-value/versions/1", SCHEMA, Team),
    ("PUT", "/config/b-data-value", ALIAS, Cluster),
    ("GET", "/subjects/b-data-value/versions/1", "", Cluster),
    ("POST", "/compatibility/subjects/b-data-key/versions", REFERENCE, Cluster),
    ("POST", "/subjects/b-data-key/versions", REFERENCE, Cluster),
    ("POST", "/subjects/b-data-key", REFERENCE, Cluster),
    ("GET", "/config", "", Users),
    ("PUT", "/config", CONFIG, Cluster),
    ("DELETE", "/config", "", Cluster),
    ("PUT", "/config/a-data-value", CONFIG, Team),
    ("GET", "/config/a-data-value", "", Team),
    ("DELETE", "/config/a-data-value", "", Team),
    ("GET", "/mode", "", Users),
    ("PUT", "/mode", MODE, Cluster),
    ("DELETE", "/mode", "", Cluster),
    ("PUT", "/mode/a-data-value", MODE, Team),
    ("GET", "/mode/a-data-value", "", Team),
    ("DELETE", "/mode/a-data-value", "", Team),
    ("POST", "/subjects/a-data-key/versions", SCHEMA, Team),
    ("DELETE", "/subjects/a-data-key/versions/1", "", Team),
    ("DELETE", "/subjects/a-data-key?permanent=true", "", Team),
];

const CATALOG: &[Row] = &[
    ("GET", "/v1/config", "", Users),
    ("GET", "/v1/namespaces", "", Users),
    ("GET", "/v1/namespaces/topics", "", Users),
    ("GET", "/v1/namespaces/topics/tables/a-data", "", Team),
    ("HEAD", "/v1/namespaces/topics/tables/a-data", "", Team),
    ("GET", "/v1/namespaces/topics/tables", "", Filtered),
];

const NODE: &[Row] = &[
    ("GET", "/metrics", "", Public),
    ("GET", "/healthz", "", Public),
    ("GET", "/readyz", "", Public),
    ("GET", "/readyz/in-sync", "", Public),
    ("GET", "/", "", Disabled),
    ("GET", "/api/cluster", "", Disabled),
    ("GET", "/api/brokers", "", Disabled),
    ("GET", "/api/topics", "", Disabled),
    ("GET", "/api/topics/a-data", "", Disabled),
    ("GET", "/api/topics/a-data/partitions", "", Disabled),
    ("GET", "/api/topics/a-data/configs", "", Disabled),
    ("GET", "/api/topics/a-data/records", "", Disabled),
    ("GET", "/api/topics/a-data/record", "", Disabled),
    ("GET", "/api/topics/a-data/export", "", Disabled),
    ("GET", "/api/find", "", Disabled),
    ("GET", "/api/clients", "", Disabled),
    ("GET", "/api/clients/a-data", "", Disabled),
    ("GET", "/api/groups", "", Disabled),
    ("GET", "/api/group", "", Disabled),
    ("GET", "/api/jobs", "", Disabled),
    ("GET", "/api/job", "", Disabled),
    ("GET", "/api/subjects", "", Disabled),
    ("GET", "/api/subject", "", Disabled),
    ("GET", "/api/control", "", Disabled),
    ("POST", "/api/control", "", Disabled),
    ("POST", "/api/topics/a-data/configs", "", Disabled),
];

/// Returns the status and the whole response.
fn call(address: SocketAddr, user: &str, method: &str, path: &str, body: &str) -> (u16, String) {
    // The credentials are `USER:pw` in Base64.
    let login = match user {
        OWNER => "Authorization: Basic YW5uOnB3\r\n",
        OUTSIDER => "Authorization: Basic Ym86cHc=\r\n",
        ADMIN => "Authorization: Basic YWRtaW46cHc=\r\n",
        _ => "",
    };
    let request = format!(
        "{method} {path} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n{login}Content-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    );

    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    (response[9..12].parse().unwrap(), response)
}

/// Returns a regex such as `GET /subjects/[^/]+` for each arm of a `match` on path segments.
fn matched_routes(source: &str) -> Vec<String> {
    let arm = Regex::new(r#"(?m)^ +(?:\(("[A-Z"| ]+), \[(.*?)\]\)|\[("v1".*?)\]) (?:=>|if)"#).unwrap();
    let mut routes = Vec::new();
    for found in arm.captures_iter(source) {
        let methods = found.get(1).map_or("GET", |methods| methods.as_str());
        let segments = found.get(2).or(found.get(3)).unwrap().as_str().split(", ");
        let segments =
            segments.map(|segment| if segment.starts_with('"') { segment.trim_matches('"') } else { "[^/]+" });
        let path = Vec::from_iter(segments).join("/");
        routes.extend(methods.split(" | ").map(|method| format!("{} /{path}", method.trim_matches('"'))));
    }
    routes
}

/// Returns a pattern for each route of an axum router.
fn axum_routes(source: &str, prefix: &str) -> Vec<String> {
    let route = Regex::new(r#"\.route\(\s*"([^"]+)""#).unwrap();
    let parameter = Regex::new(r"\{\w+\}").unwrap();
    route
        .captures_iter(source)
        .map(|found| format!("[A-Z]+ {prefix}{}", parameter.replace_all(&found[1], "[^/]+")))
        .collect()
}

fn assert_every_route_has_a_row() {
    for (rows, routes) in [
        (REGISTRY, matched_routes(include_str!("../../../src/formats/registry/routes.rs"))),
        (CATALOG, matched_routes(include_str!("../../../src/tables/iceberg-sink/catalog.rs"))),
        (NODE, axum_routes(include_str!("../../../src/tools/cluster/http.rs"), "")),
        (NODE, axum_routes(include_str!("../../../src/tools/console/lib.rs"), "/api")),
    ] {
        assert!(!routes.is_empty(), "the routes have moved");
        for route in routes {
            let pattern = Regex::new(&format!("^{route}$")).unwrap();
            assert!(
                rows.iter().any(|(method, path, ..)| pattern.is_match(&format!("{method} {path}"))),
                "{route} has no row"
            );
        }
    }
}

/// Calls every route, and returns a description of each unexpected result.
pub(super) fn check_all(registry: SocketAddr, catalog: SocketAddr, node: SocketAddr) -> Vec<String> {
    assert_every_route_has_a_row();
    let (_, registered) = call(registry, OWNER, "POST", "/subjects/a-data-value/versions", SCHEMA);
    let guid = &Regex::new(r#""guid":"([^"]+)""#).unwrap().captures(&registered).expect(&registered)[1];

    let mut failures = Vec::new();
    for (address, rows) in [(registry, REGISTRY), (catalog, CATALOG), (node, NODE)] {
        for (method, path, body, access) in rows {
            for (user, is_allowed) in access.callers() {
                let (status, text) = call(address, user, method, &path.replace("GUID", guid), body);
                let is_denied = matches!(status, 401 | 403) || text.contains("the console is disabled");
                let outcome = Outcome { is_denied, text };
                if access.is_success(&outcome) != is_allowed || (is_allowed && status >= 300) {
                    failures.push(format!("{method} {path} as {user}: {outcome:?}"));
                }
            }
        }
    }
    failures
}
