//! Maps HTTP requests to registry operations.
//!
//! Paths are matched before their segments are percent-decoded, because subjects may contain `/` as `%2F`. A trailing
//! `/` is ignored. A `/contexts/.name` prefix scopes any path to that context. Unknown parameters and fields are
//! ignored. A boolean parameter is true if it equals `true`, ignoring case, and false otherwise.

use serde_json::{Map, Value};

use super::definition::{Definition, Reference, SchemaType, guid_bytes};
use super::levels::Mode;
use super::percent;
use super::problem::RegistryApiError;
use super::subject::{DEFAULT_CONTEXT, Subject};

/// Maximum size of a schema, in bytes.
const MAX_SCHEMA: usize = 10 << 20;

/// Where a request looks for a config or a mode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SettingLookup {
    /// Only on the subject or context itself.
    Own,
    /// Also in the scopes that it inherits from.
    Inherited,
}

/// An operation requested through the REST API.
#[derive(Debug, Clone)]
pub enum Operation {
    /// A health check.
    Hello,
    /// Lists the supported schema types.
    Types,
    /// Returns the IDs of the cluster and the registry.
    ClusterId,
    /// Returns the server version.
    ServerVersion,
    /// Lists the contexts.
    Contexts(Page),
    /// Deletes an empty context.
    DeleteContext(String),
    /// Lists the subjects that match a prefix.
    Subjects(ListQuery),
    /// Lists the schemas of the subjects that match a prefix.
    Schemas(ListQuery),
    /// Finds the version of a subject that matches the posted schema.
    Lookup(Subject, PostedSchema),
    /// Registers a schema.
    Register(Subject, PostedSchema),
    /// Checks a schema's compatibility with one version, or with all versions that the compatibility level covers.
    Check(Subject, Option<Number>, PostedSchema),
    /// Deletes a subject, permanently if the flag is set.
    DeleteSubject(Subject, bool),
    /// Returns the newest version whose metadata has these properties.
    WithMetadata(Subject, Vec<(String, String)>, VersionFilter),
    /// Lists a subject's version numbers.
    Versions(Subject, VersionFilter, Page),
    /// Returns a version of a subject.
    Version(Subject, Number, VersionFilter),
    /// Returns only the schema text of a version.
    VersionText(Subject, Number, VersionFilter),
    /// Lists the IDs of the schemas that reference a version.
    ReferencedBy(Subject, Number, VersionFilter),
    /// Deletes a version, permanently if the flag is set.
    DeleteVersion(Subject, Number, bool),
    /// Returns a schema by ID.
    ById(i32, LookupHint),
    /// Returns only the schema text for an ID.
    TextById(i32, LookupHint),
    /// Lists the subjects that use a schema ID.
    SubjectsById(i32, LookupHint),
    /// Lists the subjects and versions that use a schema ID.
    VersionsById(i32, LookupHint),
    /// Returns a schema by GUID.
    ByGuid([u8; 16], VersionFilter),
    /// Lists a GUID's schema ID in each context.
    IdsByGuid([u8; 16]),
    /// Returns a subject's or context's config.
    Config(Subject, SettingLookup),
    /// Updates the config.
    PutConfig(Subject, Map<String, Value>),
    /// Deletes the config.
    DeleteConfig(Subject),
    /// Returns a subject's or context's mode.
    Mode(Subject, SettingLookup),
    /// Sets the mode. The flag forces import mode even if schemas exist.
    PutMode(Subject, Mode, bool),
    /// Deletes the mode.
    DeleteMode(Subject),
}

impl Operation {
    /// Returns whether the operation may modify the registry.
    pub fn is_write(&self) -> bool {
        matches!(
            self,
            Operation::DeleteContext(_)
                | Operation::Register(..)
                | Operation::DeleteSubject(..)
                | Operation::DeleteVersion(..)
                | Operation::PutConfig(..)
                | Operation::DeleteConfig(_)
                | Operation::PutMode(..)
                | Operation::DeleteMode(_)
        )
    }

    /// Returns whether the response is independent of the registry's contents.
    pub fn is_static(&self) -> bool {
        matches!(self, Operation::Hello | Operation::Types | Operation::ClusterId | Operation::ServerVersion)
    }
}

/// A version number, or `None` for the latest version.
pub type Number = Option<i32>;

/// Pagination parameters.
#[derive(Debug, Clone, Copy)]
pub struct Page {
    /// The number of entries to skip.
    pub offset: usize,
    /// The maximum number of entries to return.
    pub limit: usize,
}

/// Which versions a response includes, and how their schemas are formatted.
#[derive(Debug, Clone, Default)]
pub struct VersionFilter {
    /// Whether to include soft-deleted versions.
    pub includes_deleted: bool,
    /// Whether to include only soft-deleted versions.
    pub deleted_only: bool,
    /// The requested schema format, or empty for the stored text.
    pub format: String,
}

/// Parameters for looking up a schema by ID.
#[derive(Debug, Clone)]
pub struct LookupHint {
    /// The subject or context in which to look first.
    pub subject: Subject,
    /// The version filter and schema format.
    pub filter: VersionFilter,
    /// Whether to also return the largest assigned ID.
    pub with_max_id: bool,
}

/// Parameters for listing subjects or schemas.
#[derive(Debug, Clone)]
pub struct ListQuery {
    /// The subject name prefix.
    pub prefix: String,
    /// The version filter and schema format.
    pub filter: VersionFilter,
    /// Whether to include only the latest version of each subject.
    pub latest_only: bool,
    /// The page to return.
    pub page: Page,
}

/// A schema posted in a request, with the request's options.
#[derive(Debug, Clone)]
pub struct PostedSchema {
    /// The schema.
    pub definition: Definition,
    /// The requested ID, for importing from another registry.
    pub id: Option<i32>,
    /// The requested version number, for importing from another registry.
    pub version: Option<i32>,
    /// Whether to normalize the schema text.
    pub normalize: bool,
    /// Whether to skip the compatibility check when registering.
    pub force: bool,
    /// Whether to return the reasons for an incompatibility.
    pub verbose: bool,
    /// Which versions to compare against, and the schema format for the response.
    pub filter: VersionFilter,
}

/// A parsed URL query string.
struct Query(Vec<(String, String)>);

impl Query {
    fn parse(text: &str) -> Query {
        let decode = |part: &str| percent::decode(&part.replace('+', " ")).unwrap_or_default();
        let pair = |pair: &str| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            (decode(name), decode(value))
        };
        Query(text.split('&').filter(|part| !part.is_empty()).map(pair).collect())
    }

    fn text(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    fn all(&self, name: &str) -> impl Iterator<Item = &String> {
        self.0.iter().filter(move |(known, _)| known == name).map(|(_, value)| value)
    }

    fn is(&self, name: &str) -> bool {
        self.text(name).is_some_and(|value| value.eq_ignore_ascii_case("true"))
    }

    fn count(&self, name: &str) -> Option<usize> {
        self.text(name).and_then(|value| value.parse().ok())
    }

    fn page(&self) -> Page {
        Page { offset: self.count("offset").unwrap_or(0), limit: self.count("limit").unwrap_or(usize::MAX) }
    }

    fn shown(&self) -> VersionFilter {
        VersionFilter {
            includes_deleted: self.is("deleted") || self.is("lookupDeletedSchema"),
            deleted_only: self.is("deletedOnly"),
            format: self.text("format").unwrap_or_default().to_owned(),
        }
    }
}

/// Parses a request into an operation.
///
/// # Errors
/// Returns 404 for an unknown path, 405 for an unsupported method, 42202 for an invalid version, or an error for an
/// invalid body.
pub fn operation(method: &str, path: &str, query: &str, body: &[u8]) -> Result<Operation, RegistryApiError> {
    let parts: Vec<&str> = path.trim_matches('/').split('/').collect();
    let (context, parts) = match parts.as_slice() {
        // `/contexts/.name` on its own is not a prefix, but the route that deletes the context.
        ["contexts", context, rest @ ..] if !rest.is_empty() => (part(context)?, rest),
        parts => (DEFAULT_CONTEXT.to_owned(), parts),
    };
    let query = Query::parse(query);

    let subject = |text: &str| -> Result<Subject, RegistryApiError> {
        let subject = Subject::parse(&part(text)?, &context);
        let has_control_characters = subject.name.chars().any(char::is_control);
        if has_control_characters {
            Err(RegistryApiError::new(42208, format!("The specified subject '{subject}' is not a valid.")))
        } else {
            Ok(subject)
        }
    };
    let whole_context = || Subject::all_of(&context);
    let posted = || PostedSchema::read(body, &query);
    let hint = || LookupHint {
        subject: query.text("subject").map_or_else(whole_context, |text| Subject::parse(text, &context)),
        filter: query.shown(),
        with_max_id: query.is("fetchMaxId"),
    };
    let listing = |prefix: String| ListQuery {
        prefix,
        filter: query.shown(),
        latest_only: query.is("latestOnly"),
        page: query.page(),
    };
    let prefix = || match query.text("subjectPrefix") {
        Some(prefix) => prefix.to_owned(),
        None if context == DEFAULT_CONTEXT => ":*:".to_owned(),
        None => whole_context().to_string(),
    };
    let lookup = if query.is("defaultToGlobal") { SettingLookup::Inherited } else { SettingLookup::Own };
    let permanent = query.is("permanent");

    Ok(match (method, parts) {
        ("GET" | "HEAD" | "POST", [""]) => Operation::Hello,
        ("GET", ["schemas", "types"]) => Operation::Types,
        ("GET", ["v1", "metadata", "id"]) => Operation::ClusterId,
        ("GET", ["v1", "metadata", "version"]) => Operation::ServerVersion,
        ("GET", ["contexts"]) => Operation::Contexts(query.page()),
        ("DELETE", ["contexts", context]) => Operation::DeleteContext(part(context)?),
        ("GET", ["subjects"]) => Operation::Subjects(listing(prefix())),
        ("GET", ["schemas"]) => Operation::Schemas(listing(prefix())),
        ("POST", ["subjects", name]) => Operation::Lookup(subject(name)?, posted()?),
        ("DELETE", ["subjects", name]) => Operation::DeleteSubject(subject(name)?, permanent),
        ("GET", ["subjects", name, "metadata"]) => {
            let pairs = query.all("key").cloned().zip(query.all("value").cloned());
            Operation::WithMetadata(subject(name)?, pairs.collect(), query.shown())
        }
        ("GET", ["subjects", name, "versions"]) => Operation::Versions(subject(name)?, query.shown(), query.page()),
        ("POST", ["subjects", name, "versions"]) => Operation::Register(subject(name)?, posted()?),
        ("GET", ["subjects", name, "versions", version]) => {
            Operation::Version(subject(name)?, number(version)?, query.shown())
        }
        ("DELETE", ["subjects", name, "versions", version]) => {
            Operation::DeleteVersion(subject(name)?, number(version)?, permanent)
        }
        ("GET", ["subjects", name, "versions", version, "schema"]) => {
            Operation::VersionText(subject(name)?, number(version)?, query.shown())
        }
        ("GET", ["subjects", name, "versions", version, "referencedby"]) => {
            Operation::ReferencedBy(subject(name)?, number(version)?, query.shown())
        }
        ("GET", ["schemas", "ids", id]) => Operation::ById(schema_id(id)?, hint()),
        ("GET", ["schemas", "ids", id, "schema"]) => Operation::TextById(schema_id(id)?, hint()),
        ("GET", ["schemas", "ids", id, "subjects"]) => Operation::SubjectsById(schema_id(id)?, hint()),
        ("GET", ["schemas", "ids", id, "versions"]) => Operation::VersionsById(schema_id(id)?, hint()),
        ("GET", ["schemas", "guids", guid]) => Operation::ByGuid(hash(guid)?, query.shown()),
        ("GET", ["schemas", "guids", guid, "ids"]) => Operation::IdsByGuid(hash(guid)?),
        ("POST", ["compatibility", "subjects", name, "versions"]) => Operation::Check(subject(name)?, None, posted()?),
        ("POST", ["compatibility", "subjects", name, "versions", version]) => {
            Operation::Check(subject(name)?, Some(number(version)?), posted()?)
        }
        ("GET", ["config"]) => Operation::Config(whole_context(), SettingLookup::Inherited),
        ("GET", ["config", name]) => Operation::Config(subject(name)?, lookup),
        ("PUT", ["config"]) => Operation::PutConfig(whole_context(), object(body)?),
        ("PUT", ["config", name]) => Operation::PutConfig(subject(name)?, object(body)?),
        ("DELETE", ["config"]) => Operation::DeleteConfig(whole_context()),
        ("DELETE", ["config", name]) => Operation::DeleteConfig(subject(name)?),
        ("GET", ["mode"]) => Operation::Mode(whole_context(), SettingLookup::Inherited),
        ("GET", ["mode", name]) => Operation::Mode(subject(name)?, lookup),
        ("PUT", ["mode"]) => Operation::PutMode(whole_context(), mode(body)?, query.is("force")),
        ("PUT", ["mode", name]) => Operation::PutMode(subject(name)?, mode(body)?, query.is("force")),
        ("DELETE", ["mode"]) => Operation::DeleteMode(whole_context()),
        ("DELETE", ["mode", name]) => Operation::DeleteMode(subject(name)?),
        (_, parts) if is_known(parts) => return Err(RegistryApiError::new(405, "HTTP 405 Method Not Allowed")),
        _ => return Err(RegistryApiError::new(404, "HTTP 404 Not Found")),
    })
}

/// Returns whether a path is valid for some HTTP method.
fn is_known(parts: &[&str]) -> bool {
    match parts {
        ["", ..] => parts.len() == 1,
        ["subjects"] | ["subjects", _] | ["subjects", _, "versions" | "metadata"] | ["subjects", _, "versions", _] => {
            true
        }
        ["subjects", _, "versions", _, "schema" | "referencedby"] => true,
        ["schemas"] | ["schemas", "types"] | ["schemas", "ids" | "guids", _] | ["contexts"] | ["contexts", _] => true,
        ["schemas", "ids", _, "schema" | "subjects" | "versions"] | ["schemas", "guids", _, "ids"] => true,
        ["config" | "mode"] | ["config" | "mode", _] => true,
        ["compatibility", "subjects", _, "versions"] | ["compatibility", "subjects", _, "versions", _] => true,
        _ => false,
    }
}

fn part(text: &str) -> Result<String, RegistryApiError> {
    percent::decode(text).ok_or_else(|| RegistryApiError::new(400, format!("{text} is not a valid URL component")))
}

fn number(text: &str) -> Result<Number, RegistryApiError> {
    match text {
        "latest" | "-1" => Ok(None),
        text => text.parse().ok().filter(|version| *version > 0).map(Some).ok_or_else(|| {
            RegistryApiError::new(
                42202,
                format!(
                    "The specified version '{text}' is not a valid version id. Allowed values are between [1, 2^31-1] \
                     and the string \"latest\""
                ),
            )
        }),
    }
}

fn schema_id(text: &str) -> Result<i32, RegistryApiError> {
    text.parse().map_err(|_| RegistryApiError::new(404, "HTTP 404 Not Found"))
}

fn hash(text: &str) -> Result<[u8; 16], RegistryApiError> {
    guid_bytes(text).ok_or_else(|| RegistryApiError::no_schema(text))
}

fn object(body: &[u8]) -> Result<Map<String, Value>, RegistryApiError> {
    match serde_json::from_slice(body) {
        Ok(Value::Object(object)) => Ok(object),
        Ok(other) => Err(RegistryApiError::new(422, format!("the body is {other}: it must be an object"))),
        Err(error) => Err(RegistryApiError::new(400, format!("the body is not valid JSON: {error}"))),
    }
}

fn mode(body: &[u8]) -> Result<Mode, RegistryApiError> {
    Mode::named(object(body)?.get("mode").and_then(Value::as_str).unwrap_or_default())
}

impl PostedSchema {
    fn read(body: &[u8], query: &Query) -> Result<PostedSchema, RegistryApiError> {
        let object = object(body)?;
        let invalid_schema = |message: String| RegistryApiError::new(42201, message);

        let kind = match object.get("schemaType") {
            None | Some(Value::Null) => SchemaType::Avro,
            Some(name) => {
                let known = name.as_str().and_then(SchemaType::named);
                known.ok_or_else(|| {
                    invalid_schema(format!("Invalid schema type {name}: it must be AVRO, JSON or PROTOBUF"))
                })?
            }
        };

        let text = match object.get("schema") {
            Some(Value::String(text)) if !text.trim().is_empty() => text,
            Some(Value::String(_) | Value::Null) | None => return Err(invalid_schema("Empty schema".to_owned())),
            Some(_) => return Err(invalid_schema("the schema is not text: it must be a JSON string".to_owned())),
        };
        if text.len() > MAX_SCHEMA {
            let message = format!("the schema has {} bytes: the limit is {MAX_SCHEMA}", text.len());
            return Err(RegistryApiError::new(42209, message));
        }

        let references = match object.get("references") {
            None | Some(Value::Null) => Vec::new(),
            Some(list) => {
                let list = list.as_array().and_then(|list| list.iter().map(Reference::from_json).collect());
                list.ok_or_else(|| {
                    invalid_schema("references must be a list of objects with name, subject and version".to_owned())
                })?
            }
        };

        let extra = |key: &str| object.get(key).filter(|extra| !extra.is_null()).cloned();
        let positive = |key: &str| {
            let number = object.get(key).and_then(Value::as_i64).and_then(|number| i32::try_from(number).ok());
            number.filter(|number| *number > 0)
        };

        Ok(PostedSchema {
            definition: Definition {
                references,
                metadata: extra("metadata"),
                rule_set: extra("ruleSet"),
                ..Definition::new(kind, text.as_str())
            },
            id: positive("id"),
            version: positive("version"),
            normalize: query.is("normalize"),
            force: query.is("force"),
            verbose: query.is("verbose"),
            filter: query.shown(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(method: &str, url: &str) -> Result<Operation, RegistryApiError> {
        let (path, query) = url.split_once('?').unwrap_or((url, ""));
        operation(method, path, query, br#"{"schema":"\"int\"","references":null,"other":1}"#)
    }

    #[test]
    fn subjects_are_decoded_after_the_path_is_matched() {
        let subject = |url: &str| match route("GET", url).unwrap() {
            Operation::Versions(subject, ..) => subject.to_string(),
            other => panic!("{other:?}"),
        };
        assert_eq!(subject("/subjects/google%2Ftype%2Fdate.proto/versions"), "google/type/date.proto");
        assert_eq!(subject("/subjects/a/versions/"), "a");
        assert_eq!(subject("/contexts/.dev/subjects/a/versions"), ":.dev:a");
        assert_eq!(subject("/subjects/%3A.dev%3Aa/versions?deletedOnly=false"), ":.dev:a");
    }

    #[test]
    fn invalid_requests_return_distinct_error_codes() {
        let code = |method: &str, url: &str| route(method, url).unwrap_err().code;
        assert_eq!(code("GET", "/associations/resources/-/t?resourceType=topic"), 404);
        assert_eq!(code("GET", "/subjects/a/b"), 404);
        assert_eq!(code("PATCH", "/subjects"), 405);
        assert_eq!(code("GET", "/subjects/a/versions/0"), 42202);
        assert_eq!(code("GET", "/subjects/a/versions/x"), 42202);
        assert_eq!(code("GET", "/schemas/ids/x"), 404);
        assert_eq!(code("PUT", "/mode"), 42204);
    }

    #[test]
    fn boolean_parameters_are_case_insensitive() {
        for (query, normalize) in
            [("normalize=True", true), ("normalize=true&x=1", true), ("normalize=1", false), ("", false)]
        {
            let Ok(Operation::Register(_, posted)) = route("POST", &format!("/subjects/a/versions?{query}")) else {
                panic!()
            };
            assert_eq!(posted.normalize, normalize, "{query}");
        }
    }

    #[test]
    fn compatibility_route_parses_optional_version() {
        let version = |url: &str| match route("POST", url).unwrap() {
            Operation::Check(_, version, _) => version,
            other => panic!("{other:?}"),
        };
        assert_eq!(version("/compatibility/subjects/a/versions/"), None);
        assert_eq!(version("/compatibility/subjects/a/versions/latest"), Some(None));
        assert_eq!(version("/compatibility/subjects/a/versions/3?verbose=true"), Some(Some(3)));
    }

    #[test]
    fn register_rejects_invalid_body() {
        let code = |body: &str| operation("POST", "/subjects/a/versions", "", body.as_bytes()).unwrap_err().code;
        assert_eq!(code("x"), 400);
        assert_eq!(code("[]"), 422);
        for body in ["{}", r#"{"schema":""}"#, r#"{"schema":{}}"#, r#"{"schema":"x","schemaType":"XML"}"#] {
            assert_eq!(code(body), 42201, "{body}");
        }
        assert_eq!(code(r#"{"schema":"x","references":[{"name":"a"}]}"#), 42201);
    }
}
