//! Handles read-only registry requests.

use std::collections::BTreeSet;

use serde_json::{Map, Value, json};

use super::definition::{Definition, ParsedSchema, SchemaType};
use super::difference::{Difference, SchemaPair};
use super::image::{AMBIGUOUS_SUBJECTS_FIELD, RegistryImage, SubjectVersion, Version, referred};
use super::levels::Level;
use super::problem::RegistryApiError;
use super::routes::{ListQuery, LookupHint, Number, Operation, Page, PostedSchema, SettingLookup, VersionFilter};
use super::subject::{DEFAULT_CONTEXT, Subject};

/// Maximum number of schemas in one list response.
const MAX_SCHEMAS: usize = 1000;
/// Maximum number of differences reported for one comparison.
const MAX_DIFFERENCES: usize = 1000;

/// The response to a registry request.
#[derive(Debug, Clone, PartialEq)]
pub enum RegistryResponse {
    /// A JSON value.
    Json(Value),
    /// The text of a schema.
    Text(String),
    /// An empty response (HTTP 204).
    Nothing,
}

/// The request for which an equivalent version is searched.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SearchPurpose {
    Lookup,
    Registration,
}

/// Information about the cluster that hosts the registry.
#[derive(Debug, Clone, Default)]
pub struct RegistryEnvironment {
    /// The id of the Kafka cluster.
    pub cluster_id: String,
}

/// A schema, and the context in which its ID was found.
struct SchemaInContext {
    context: String,
    definition: std::sync::Arc<Definition>,
}

impl RegistryImage {
    /// Handles a read-only operation. Returns `None` for an operation that may modify the registry.
    ///
    /// # Errors
    /// Returns the registry API error for a request that fails.
    pub fn read(
        &self,
        operation: &Operation,
        environment: &RegistryEnvironment,
    ) -> Option<Result<RegistryResponse, RegistryApiError>> {
        Some(match operation {
            Operation::Hello => Ok(RegistryResponse::Json(json!({}))),
            Operation::Types => Ok(list(SchemaType::ALL.map(|kind| kind.name().into()))),
            Operation::ClusterId => {
                let id = &environment.cluster_id;
                let clusters = json!({"kafka-cluster": id, "schema-registry-cluster": "schema-registry"});
                Ok(RegistryResponse::Json(json!({"id": "", "scope": {"path": [], "clusters": clusters}})))
            }
            Operation::ServerVersion => {
                Ok(RegistryResponse::Json(json!({"version": env!("CARGO_PKG_VERSION"), "commitId": "strandline"})))
            }
            Operation::Contexts(page) => {
                let known = self.subjects.keys().map(|subject| subject.context.as_str());
                let contexts: BTreeSet<&str> = known.chain([DEFAULT_CONTEXT]).collect();
                Ok(list(paged(contexts.into_iter(), *page).map(Value::from)))
            }
            Operation::Subjects(listing) => {
                let subjects = self.list_subjects(listing).map(|subject| subject.to_string());
                Ok(list(paged(subjects, listing.page).map(Value::from)))
            }
            Operation::Schemas(listing) => self.schemas(listing),
            Operation::Lookup(subject, posted) => self.lookup(subject, posted),
            Operation::Check(subject, version, posted) => self.check(subject, *version, posted),
            Operation::WithMetadata(subject, wanted, shown) => {
                self.with_metadata(&self.resolve_alias(subject), wanted, shown)
            }
            Operation::Versions(subject, shown, page) => {
                let subject = self.resolve_alias(subject);
                let versions = self.versions(&subject).filter(|(_, version)| is_shown(version, shown));
                let numbers: Vec<Value> = versions.map(|(number, _)| number.into()).collect();
                if numbers.is_empty() {
                    Err(RegistryApiError::no_subject(&subject))
                } else {
                    Ok(list(paged(numbers.into_iter(), *page)))
                }
            }
            Operation::Version(subject, number, shown) => {
                let subject = self.resolve_alias(subject);
                self.version(&subject, *number, shown.includes_deleted).map(|(number, version)| {
                    RegistryResponse::Json(self.version_json(&subject, number, version, &shown.format))
                })
            }
            Operation::VersionText(subject, number, shown) => {
                let subject = self.resolve_alias(subject);
                self.version(&subject, *number, shown.includes_deleted).map(|(_, version)| {
                    RegistryResponse::Text(self.schema_text(&version.definition, &subject, &shown.format))
                })
            }
            Operation::ReferencedBy(subject, number, shown) => self.referenced_by(subject, *number, shown),
            Operation::ById(id, hint) => self.schema_response(*id, hint),
            Operation::TextById(id, hint) => {
                self.find_schema(*id, hint).map(|SchemaInContext { context, definition }| {
                    RegistryResponse::Text(self.schema_text(
                        &definition,
                        &Subject::all_of(&context),
                        &hint.filter.format,
                    ))
                })
            }
            Operation::SubjectsById(id, hint) => self.versions_with_id(*id, hint).map(|found| {
                let subjects: BTreeSet<String> = found.into_iter().map(|version| version.subject.to_string()).collect();
                list(subjects.into_iter().map(Value::from))
            }),
            Operation::VersionsById(id, hint) => self.versions_with_id(*id, hint).map(|found| {
                list(
                    found
                        .into_iter()
                        .map(|version| json!({"subject": version.subject.to_string(), "version": version.number})),
                )
            }),
            Operation::ByGuid(hash, shown) => {
                let found =
                    self.by_hash(hash).next().and_then(|(context, id)| Some((context, self.by_id(context, id)?)));
                let found = found.ok_or_else(|| RegistryApiError::no_schema(super::definition::guid(hash)));
                found.map(|(context, definition)| {
                    let text = self.schema_text(definition, &Subject::all_of(context), &shown.format);
                    let mut response = Map::new();
                    response.insert("schemaType".to_owned(), definition.kind.name().into());
                    response.insert("schema".to_owned(), text.into());
                    response.insert("guid".to_owned(), definition.guid().into());
                    definition.describe(&mut response);
                    RegistryResponse::Json(Value::Object(response))
                })
            }
            Operation::IdsByGuid(hash) => {
                Ok(list(self.by_hash(hash).map(|(context, id)| json!({"context": context, "id": id}))))
            }
            Operation::Config(scope, lookup) => self.config(scope, *lookup),
            Operation::Mode(scope, lookup) => match (self.own_mode(scope), *lookup == SettingLookup::Inherited) {
                (Some(mode), _) => Ok(RegistryResponse::Json(json!({"mode": mode.name()}))),
                (None, true) => Ok(RegistryResponse::Json(json!({"mode": self.mode(scope).name()}))),
                (None, false) => Err(RegistryApiError::new(
                    40409,
                    format!("Subject '{scope}' does not have subject-level mode configured"),
                )),
            },
            Operation::DeleteContext(_)
            | Operation::Register(..)
            | Operation::DeleteSubject(..)
            | Operation::DeleteVersion(..)
            | Operation::PutConfig(..)
            | Operation::DeleteConfig(_)
            | Operation::PutMode(..)
            | Operation::DeleteMode(_) => return None,
        })
    }

    /// Returns whether an operation only fetches a schema that this image already contains, and that later writes
    /// cannot replace: a schema by its ID or GUID, or a version that another schema references.
    pub fn is_known_lookup(&self, operation: &Operation) -> bool {
        match operation {
            Operation::ById(id, hint) | Operation::TextById(id, hint) => {
                // An ID from another context is only a fallback, until the requested context gets that ID.
                let is_final = |context: &str| [context, DEFAULT_CONTEXT].contains(&hint.subject.context.as_str());
                !hint.with_max_id && self.context_of(*id, &hint.subject).is_some_and(is_final)
            }
            Operation::ByGuid(hash, _) => self.by_hash(hash).next().is_some(),
            Operation::Version(subject, Some(number), shown) | Operation::VersionText(subject, Some(number), shown) => {
                self.is_referenced(subject, *number)
                    && self.version(subject, Some(*number), shown.includes_deleted).is_ok()
            }
            _ => false,
        }
    }

    /// Returns the response to a request for the schema with ID `id`.
    fn schema_response(&self, id: i32, hint: &LookupHint) -> Result<RegistryResponse, RegistryApiError> {
        let SchemaInContext { context, definition } = self.find_schema(id, hint)?;
        let scope = Subject::all_of(&context);

        let mut response = Map::new();
        response.insert("schemaType".to_owned(), definition.kind.name().into());
        response.insert("schema".to_owned(), self.schema_text(&definition, &scope, &hint.filter.format).into());
        response.insert("guid".to_owned(), definition.guid().into());

        let mut definition = (*definition).clone();
        if context != hint.subject.context {
            // Qualify the references, which the client would otherwise resolve in the context of its request.
            for reference in &mut definition.references {
                let subject = Subject::parse(&reference.subject, &context);
                reference.subject = format!(":{}:{}", subject.context, subject.name);
            }
        }
        definition.describe(&mut response);

        // This field is a Strandline extension. Other clients ignore it, and get the schema that Confluent's registry
        // would return.
        let ambiguous_subjects = self.ambiguous_subjects(id, &hint.subject);
        if !ambiguous_subjects.is_empty() {
            response.insert(AMBIGUOUS_SUBJECTS_FIELD.to_owned(), ambiguous_subjects.into());
        }
        if hint.with_max_id {
            response.insert("maxId".to_owned(), (self.next_id(&context) - 1).into());
        }

        Ok(RegistryResponse::Json(Value::Object(response)))
    }

    /// Resolves a subject alias. A subject that has versions of its own is returned unchanged.
    pub(super) fn resolve_alias(&self, subject: &Subject) -> Subject {
        let alias = self.own_config(subject).and_then(|config| config.get("alias")).and_then(Value::as_str);
        match alias {
            Some(alias) if !self.subjects.contains_key(subject) => Subject::parse(alias, &subject.context),
            _ => subject.clone(),
        }
    }

    /// Returns the subjects that match a list query, sorted by context and name.
    pub(super) fn list_subjects(&self, listing: &ListQuery) -> impl Iterator<Item = &Subject> {
        let prefix = listing.prefix.clone();
        self.subjects
            .iter()
            .filter(move |(subject, versions)| {
                // The prefix `:*:` matches subjects in every context.
                let is_named = match prefix.strip_prefix(":*:") {
                    Some(prefix) => subject.name.starts_with(prefix),
                    None => {
                        let prefix = Subject::parse(&prefix, DEFAULT_CONTEXT);
                        subject.context == prefix.context && subject.name.starts_with(&prefix.name)
                    }
                };
                is_named && versions.values().any(|version| is_shown(version, &listing.filter))
            })
            .map(|(subject, _)| subject)
    }

    fn schemas(&self, listing: &ListQuery) -> Result<RegistryResponse, RegistryApiError> {
        let versions = self.list_subjects(listing).flat_map(|subject| {
            let shown = self.versions(subject).filter(|(_, version)| is_shown(version, &listing.filter));
            let max_versions = if listing.latest_only { 1 } else { usize::MAX };
            let mut shown: Vec<_> = shown.rev().take(max_versions).collect();
            shown.reverse();
            shown.into_iter().map(move |(number, version)| (subject, number, version))
        });
        let page = Page { limit: listing.page.limit.min(MAX_SCHEMAS), ..listing.page };
        Ok(list(
            paged(versions, page).map(|(subject, number, version)| self.version_json(subject, number, version, "")),
        ))
    }

    /// Returns a version of a subject.
    pub(super) fn version(
        &self,
        subject: &Subject,
        number: Number,
        includes_deleted: bool,
    ) -> Result<(i32, &Version), RegistryApiError> {
        let is_known = self.versions(subject).any(|(_, version)| includes_deleted || !version.is_deleted);
        if !is_known {
            return Err(RegistryApiError::no_subject(subject));
        }
        let mut versions = self.versions(subject).filter(|(_, version)| includes_deleted || !version.is_deleted);
        match number {
            None => versions.next_back().ok_or_else(|| RegistryApiError::no_subject(subject)),
            Some(number) => {
                versions.find(|(known, _)| *known == number).ok_or_else(|| RegistryApiError::no_version(number))
            }
        }
    }

    /// Returns the JSON representation of a version for a response.
    pub(super) fn version_json(&self, subject: &Subject, number: i32, version: &Version, format: &str) -> Value {
        let definition = &version.definition;
        let mut response = Map::new();
        response.insert("subject".to_owned(), subject.to_string().into());
        response.insert("version".to_owned(), number.into());
        response.insert("id".to_owned(), version.id.into());
        response.insert("guid".to_owned(), definition.guid().into());
        response.insert("schemaType".to_owned(), definition.kind.name().into());
        definition.describe(&mut response);
        response.insert("schema".to_owned(), self.schema_text(definition, subject, format).into());
        if version.is_deleted {
            response.insert("deleted".to_owned(), true.into());
        }
        Value::Object(response)
    }

    /// Returns a schema's text in the requested format, or the stored text if the format is unknown.
    fn schema_text(&self, definition: &Definition, subject: &Subject, format: &str) -> String {
        let parsed = if format.is_empty() { None } else { self.parsed(definition, subject).ok() };
        parsed.and_then(|parsed| parsed.formatted(format)).unwrap_or_else(|| definition.text.clone())
    }

    /// Returns the newest version of `subject` whose metadata contains all `wanted` properties.
    fn with_metadata(
        &self,
        subject: &Subject,
        wanted: &[(String, String)],
        filter: &VersionFilter,
    ) -> Result<RegistryResponse, RegistryApiError> {
        // Report a missing subject with its own error code.
        self.version(subject, None, filter.includes_deleted)?;
        let has_properties = |version: &Version| {
            let properties = version.definition.metadata.as_ref().and_then(|metadata| metadata.get("properties"));
            wanted.iter().all(|(key, value)| {
                properties.and_then(|properties| properties.get(key)).and_then(Value::as_str) == Some(value)
            })
        };
        let mut found =
            self.versions(subject).filter(|(_, version)| is_shown(version, filter) && has_properties(version));
        let (number, version) =
            found.next_back().ok_or_else(|| RegistryApiError::no_schema("with these properties"))?;
        Ok(RegistryResponse::Json(self.version_json(subject, number, version, &filter.format)))
    }

    /// Looks up a schema by ID.
    fn find_schema(&self, id: i32, hint: &LookupHint) -> Result<SchemaInContext, RegistryApiError> {
        let context = self.context_of(id, &hint.subject);
        let found = context.and_then(|context| {
            Some(SchemaInContext { context: context.to_owned(), definition: self.by_id(context, id)?.clone() })
        });
        found.ok_or_else(|| RegistryApiError::no_schema(id))
    }

    /// Returns the subjects and version numbers that use a schema ID.
    fn versions_with_id(&self, id: i32, hint: &LookupHint) -> Result<Vec<SubjectVersion>, RegistryApiError> {
        let context = self.find_schema(id, hint)?.context;
        let versions = self.in_context(&context).flat_map(|(subject, versions)| {
            let wanted = hint.subject.is_context() || subject.name == hint.subject.name;
            let found = versions.iter().filter(move |(_, version)| {
                wanted && version.id == id && (hint.filter.includes_deleted || !version.is_deleted)
            });
            found.map(|(number, _)| SubjectVersion { subject: subject.clone(), number: *number })
        });
        Ok(versions.collect())
    }

    /// Returns the IDs of the schemas that reference a version of `subject`.
    fn referenced_by(
        &self,
        subject: &Subject,
        number: Number,
        filter: &VersionFilter,
    ) -> Result<RegistryResponse, RegistryApiError> {
        let includes_deleted = true;
        let (number, _) = self.version(subject, number, includes_deleted)?;
        let target = SubjectVersion { subject: subject.clone(), number };
        let ids: BTreeSet<i32> = self
            .subjects
            .iter()
            .flat_map(|(subject, versions)| versions.values().map(move |version| (subject, version)))
            .filter(|(_, version)| filter.includes_deleted || !version.is_deleted)
            .filter(|(subject, version)| {
                version.definition.references.iter().any(|reference| referred(reference, subject) == target)
            })
            .map(|(_, version)| version.id)
            .collect();
        Ok(list(ids.into_iter().map(Value::from)))
    }

    /// Returns the config of `scope`. A scope without its own config reports the inherited level, if `lookup` allows.
    fn config(&self, scope: &Subject, lookup: SettingLookup) -> Result<RegistryResponse, RegistryApiError> {
        let or_global = lookup == SettingLookup::Inherited;
        let level = || Value::from(self.level_name(scope));
        let own = self.own_config(scope).cloned();
        let mut config = match own {
            Some(own) => own,
            None if or_global => Map::new(),
            None => {
                let message = format!("Subject '{scope}' does not have subject-level compatibility configured");
                return Err(RegistryApiError::new(40408, message));
            }
        };

        if or_global || !config.contains_key("compatibilityLevel") {
            config.entry("compatibilityLevel").or_insert_with(level);
        }
        Ok(RegistryResponse::Json(Value::Object(config)))
    }

    /// Finds an existing version of `subject` that is equivalent to the posted schema.
    pub(super) fn find_equivalent(
        &self,
        subject: &Subject,
        posted: &PostedSchema,
        purpose: SearchPurpose,
    ) -> Result<Option<(i32, &Version)>, RegistryApiError> {
        let is_lookup = purpose == SearchPurpose::Lookup;
        let includes_deleted = is_lookup && posted.filter.includes_deleted;
        let wanted = self.to_definition(subject, posted)?;
        let hash = wanted.hash();
        let known = || self.versions(subject).rev().filter(|(_, version)| includes_deleted || !version.is_deleted);
        if let Some(found) = known().find(|(_, version)| version.definition.hash() == hash) {
            return Ok(Some(found));
        }

        let parsed = self.parsed(&wanted, subject).map_err(|problem| invalid(&wanted, &problem))?;
        // A descriptor omits most custom options, so compare descriptors when one was posted.
        let is_same = |known: &ParsedSchema| match (known, &*parsed) {
            (ParsedSchema::Protobuf(known), ParsedSchema::Protobuf(posted_schema))
                if is_lookup && posted.definition.is_descriptor() =>
            {
                known.descriptor_of_text() == posted_schema.descriptor_of_text()
            }
            (ParsedSchema::Protobuf(known), ParsedSchema::Protobuf(posted_schema))
                if posted.definition.is_descriptor() && posted_schema.custom_options().is_empty() =>
            {
                known.descriptor() == posted_schema.descriptor()
            }
            _ => known.is_same(&parsed),
        };

        Ok(known().find(|(_, version)| {
            let definition = &version.definition;
            let has_same = (definition.references == wanted.references || wanted.references.is_empty())
                && definition.metadata == wanted.metadata
                && definition.rule_set == wanted.rule_set
                && definition.kind == wanted.kind;
            has_same && self.parsed(definition, subject).is_ok_and(|known| is_same(&known))
        }))
    }

    /// Converts a posted schema to its stored form.
    ///
    /// # Errors
    /// Returns 42201 if the schema cannot be parsed.
    pub(super) fn to_definition(
        &self,
        subject: &Subject,
        posted: &PostedSchema,
    ) -> Result<Definition, RegistryApiError> {
        let mut definition = posted.definition.clone();
        for reference in &mut definition.references {
            // Version -1 means the latest version. Pin it, so that the stored schema does not change later.
            if reference.version == -1
                && let target = referred(reference, subject).subject
                && let Some((latest, _)) = self.live_versions(&target).next_back()
            {
                reference.version = latest;
            }
        }

        let normalize =
            posted.normalize || self.setting(subject, "normalize").and_then(Value::as_bool).unwrap_or(false);
        let parsed = self.parsed(&definition, subject).map_err(|problem| invalid(&definition, &problem))?;
        definition.text = parsed.text(normalize);
        if normalize {
            definition
                .references
                .sort_by(|a, b| (&a.name, &a.subject, a.version).cmp(&(&b.name, &b.subject, b.version)));
        }
        Ok(definition)
    }

    /// Like [`RegistryImage::to_definition`], but also validates the rules for new schemas.
    ///
    /// # Errors
    /// Returns 42201 if the schema is invalid.
    pub(super) fn to_valid_definition(
        &self,
        subject: &Subject,
        posted: &PostedSchema,
    ) -> Result<Definition, RegistryApiError> {
        let mut definition = self.to_definition(subject, posted)?;
        // Parse the stored text again, because that is what readers will get.
        definition.parsed.take();
        let checked = self.parsed(&definition, subject).and_then(|parsed| parsed.check());
        checked.map_err(|problem| invalid(&definition, &problem))?;
        Ok(definition)
    }

    fn lookup(&self, subject: &Subject, posted: &PostedSchema) -> Result<RegistryResponse, RegistryApiError> {
        if self.versions(subject).all(|(_, version)| version.is_deleted && !posted.filter.includes_deleted) {
            return Err(RegistryApiError::no_subject(subject));
        }
        let found = self.find_equivalent(subject, posted, SearchPurpose::Lookup)?;
        if found.is_none() {
            self.to_valid_definition(subject, posted)?;
        }
        let (number, version) = found.ok_or_else(|| RegistryApiError::new(40403, "Schema not found"))?;
        Ok(RegistryResponse::Json(self.version_json(subject, number, version, &posted.filter.format)))
    }

    /// Tests a posted schema's compatibility without registering it. `version` is `None` to check the versions that the
    /// compatibility level requires, and `Some(None)` to check the latest version.
    fn check(
        &self,
        subject: &Subject,
        version: Option<Number>,
        posted: &PostedSchema,
    ) -> Result<RegistryResponse, RegistryApiError> {
        let definition = self.to_valid_definition(subject, posted)?;
        let level = self.level(subject);
        let latest = || self.live_versions(subject).next_back().into_iter().collect::<Vec<_>>();
        let versions = match version {
            None if level.transitive => self.live_versions(subject).rev().collect(),
            None | Some(None) => latest(),
            Some(number) => {
                let includes_deleted = false;
                vec![self.version(subject, number, includes_deleted)?]
            }
        };

        let found = self.incompatibilities(subject, &definition, level, &versions)?;
        let mut response = Map::new();
        response.insert("is_compatible".to_owned(), found.is_empty().into());
        if posted.verbose {
            response.insert("messages".to_owned(), found.iter().map(|found| Value::from(found.as_str())).collect());
        }
        Ok(RegistryResponse::Json(Value::Object(response)))
    }

    /// Returns messages that explain why a schema is incompatible with the first of `versions` that it conflicts with.
    /// Empty if the schema is compatible with all of them.
    pub(super) fn incompatibilities(
        &self,
        subject: &Subject,
        definition: &Definition,
        level: Level,
        versions: &[(i32, &Version)],
    ) -> Result<Vec<String>, RegistryApiError> {
        let new = self.parsed(definition, subject).map_err(|problem| invalid(definition, &problem))?;
        let policy = self.setting(subject, "compatibilityPolicy").and_then(Value::as_str).unwrap_or_default();
        let is_lenient = policy.eq_ignore_ascii_case("lenient");

        let mut messages = Vec::new();
        for (number, version) in versions {
            let name = format!("version {number}");
            // A stored schema that this registry cannot parse cannot be compared.
            let old = self.parsed(&version.definition, subject).map_err(|problem| {
                let message = format!("version {number} of subject {subject} is not a valid schema: {problem}");
                RegistryApiError::new(42201, message)
            })?;

            let mut add = |differences: Vec<Difference>| {
                for difference in differences.into_iter().take(MAX_DIFFERENCES) {
                    messages.push(format!("{} ({} at {})", difference.message, difference.code, difference.path));
                }
            };

            if level.backward {
                add(new.differences(&old, SchemaPair { old_label: &name, is_new_reader: true }, is_lenient));
            }
            if level.forward {
                add(old.differences(&new, SchemaPair { old_label: &name, is_new_reader: false }, is_lenient));
            }

            if !messages.is_empty() {
                break;
            }
        }

        Ok(messages)
    }
}

/// Returns the error for an invalid schema.
pub(super) fn invalid(definition: &Definition, problem: &str) -> RegistryApiError {
    RegistryApiError::new(42201, format!("Invalid schema of type {}, details: {problem}", definition.kind.name()))
}

fn is_shown(version: &Version, shown: &VersionFilter) -> bool {
    if shown.deleted_only { version.is_deleted } else { shown.includes_deleted || !version.is_deleted }
}

fn list(items: impl IntoIterator<Item = Value>) -> RegistryResponse {
    RegistryResponse::Json(items.into_iter().collect())
}

fn paged<T>(items: impl Iterator<Item = T>, page: Page) -> impl Iterator<Item = T> {
    items.skip(page.offset).take(page.limit)
}
