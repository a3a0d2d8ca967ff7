//! The in-memory state of a registry, built by replaying the `_schemas` records in order.
//!
//! IDs belong to schemas, not subjects: within a context, subjects with the same schema share its ID. Schemas are
//! parsed lazily, so a registry with ten thousand schemas loads in milliseconds.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use serde_json::{Map, Value};

use super::client::RegisteredSchema;
use super::definition::{Definition, ParsedSchema, Reference};
use super::framing::SchemaKey;
use super::levels::{DEFAULT_LEVEL, Level, Mode};
use super::problem::RegistryApiError;
use super::records::{Record, StoredSchema};
use super::subject::{DEFAULT_CONTEXT, GLOBAL_CONTEXT, Subject};

/// Maximum number of schemas that one schema may reference, directly or transitively.
const MAX_REFERENCES: usize = 1000;

/// Identifies a version of a subject.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(super) struct SubjectVersion {
    pub(super) subject: Subject,
    pub(super) number: i32,
}

/// The in-memory state of a schema registry.
#[derive(Debug, Clone, Default)]
pub struct RegistryImage {
    pub(super) subjects: BTreeMap<Subject, BTreeMap<i32, Version>>,
    pub(super) contexts: BTreeMap<String, Ids>,
    configs: HashMap<Subject, Map<String, Value>>,
    modes: HashMap<Subject, Mode>,
    /// The number of versions that reference each version.
    reference_counts: HashMap<SubjectVersion, usize>,
}

/// A version of a subject.
#[derive(Debug, Clone)]
pub(crate) struct Version {
    /// The schema ID.
    pub id: i32,
    /// The schema definition.
    pub definition: Arc<Definition>,
    /// Whether the version is soft-deleted. Its schema can still be fetched by ID.
    pub is_deleted: bool,
}

/// The schemas of one context, indexed by ID and by hash.
#[derive(Debug, Clone, Default)]
pub(super) struct Ids {
    pub(super) schemas: BTreeMap<i32, Arc<Definition>>,
    by_hash: HashMap<[u8; 16], i32>,
    last_id: i32,
}

impl RegistryImage {
    /// Applies a record.
    pub fn replay(&mut self, record: Record) {
        match record {
            Record::Schema { subject, version, schema } => {
                let subject = Subject::parse(&subject, DEFAULT_CONTEXT);
                match schema {
                    Some(schema) => self.add(subject, version, schema),
                    None => self.remove(&subject, version),
                }
            }
            Record::Config(subject, config) => {
                let scope = scope(subject.as_deref());
                match config {
                    Some(config) => drop(self.configs.insert(scope, config)),
                    None => drop(self.configs.remove(&scope)),
                }
            }
            Record::Mode(subject, mode) => {
                let scope = scope(subject.as_deref());
                match mode.and_then(|mode| Mode::named(&mode).ok()) {
                    Some(mode) => drop(self.modes.insert(scope, mode)),
                    None => drop(self.modes.remove(&scope)),
                }
            }
            Record::DeleteSubject(subject, last) => {
                let versions = self.subjects.get_mut(&Subject::parse(&subject, DEFAULT_CONTEXT));
                for (_, version) in versions.into_iter().flat_map(|versions| versions.range_mut(..=last)) {
                    version.is_deleted = true;
                }
            }
            Record::ClearSubject(subject) => {
                let subject = Subject::parse(&subject, DEFAULT_CONTEXT);
                let deleted = self.versions(&subject).filter(|(_, version)| version.is_deleted);
                for number in deleted.map(|(number, _)| number).collect::<Vec<_>>() {
                    self.remove(&subject, number);
                }
            }
        }
    }

    /// Stores `schema` as version `number` of `subject`, replacing any previous record of that version.
    fn add(&mut self, subject: Subject, number: i32, schema: StoredSchema) {
        let StoredSchema { id, definition, is_deleted } = schema;
        let ids = self.contexts.entry(subject.context.clone()).or_default();
        ids.last_id = ids.last_id.max(id);

        let hash = definition.hash();
        // Versions with the same schema share one definition, so that it is only parsed once.
        let known = ids.schemas.get(&id).filter(|known| known.hash() == hash);
        let definition = known.cloned().unwrap_or_else(|| Arc::new(definition));
        ids.schemas.insert(id, definition.clone());
        ids.by_hash.entry(hash).or_insert(id);

        for target in definition.references.iter().map(|reference| referred(reference, &subject)) {
            *self.reference_counts.entry(target).or_default() += 1;
        }

        let version = Version { id, definition, is_deleted };
        if let Some(old) = self.subjects.entry(subject.clone()).or_default().insert(number, version) {
            self.forget_references(&subject, &old);
        }
    }

    fn remove(&mut self, subject: &Subject, number: i32) {
        let Some(versions) = self.subjects.get_mut(subject) else { return };
        let Some(version) = versions.remove(&number) else { return };
        if versions.is_empty() {
            self.subjects.remove(subject);
        }
        self.forget_references(subject, &version);
        let is_used =
            self.in_context(&subject.context).any(|(_, versions)| versions.values().any(|v| v.id == version.id));
        if !is_used && let Some(ids) = self.contexts.get_mut(&subject.context) {
            ids.schemas.remove(&version.id);
            ids.by_hash.retain(|_, id| *id != version.id);
        }
    }

    fn forget_references(&mut self, subject: &Subject, version: &Version) {
        for target in version.definition.references.iter().map(|reference| referred(reference, subject)) {
            if let Some(count) = self.reference_counts.get_mut(&target) {
                *count -= 1;
                if *count == 0 {
                    self.reference_counts.remove(&target);
                }
            }
        }
    }

    /// Returns the subjects of a context.
    pub(super) fn in_context(&self, context: &str) -> impl Iterator<Item = (&Subject, &BTreeMap<i32, Version>)> {
        self.subjects.range(Subject::all_of(context)..).take_while(move |(subject, _)| subject.context == context)
    }

    /// Returns a subject's versions, including soft-deleted ones.
    pub(super) fn versions(&self, subject: &Subject) -> impl DoubleEndedIterator<Item = (i32, &Version)> {
        self.subjects.get(subject).into_iter().flatten().map(|(number, version)| (*number, version))
    }

    /// Returns the versions of a subject that are not deleted.
    pub(super) fn live_versions(&self, subject: &Subject) -> impl DoubleEndedIterator<Item = (i32, &Version)> {
        self.versions(subject).filter(|(_, version)| !version.is_deleted)
    }

    /// Returns the next unused id of a context.
    pub(super) fn next_id(&self, context: &str) -> i32 {
        self.contexts.get(context).map_or(1, |ids| ids.last_id.saturating_add(1))
    }

    /// Returns the ID of an identical schema in a context.
    pub(super) fn id_of(&self, context: &str, definition: &Definition) -> Option<i32> {
        self.contexts.get(context)?.by_hash.get(&definition.hash()).copied()
    }

    /// Returns the schema with an id.
    pub(super) fn by_id(&self, context: &str, id: i32) -> Option<&Arc<Definition>> {
        self.contexts.get(context)?.schemas.get(&id)
    }

    /// Returns each context that contains the schema with this hash, and the schema's ID in that context.
    pub(super) fn by_hash(&self, hash: &[u8; 16]) -> impl Iterator<Item = (&String, i32)> {
        self.contexts.iter().filter_map(|(context, ids)| Some((context, *ids.by_hash.get(hash)?)))
    }

    /// Returns whether other schemas refer to a version.
    pub(super) fn is_referenced(&self, subject: &Subject, version: i32) -> bool {
        self.reference_counts.contains_key(&SubjectVersion { subject: subject.clone(), number: version })
    }

    /// Returns the config set directly on a subject, without inherited values.
    pub(super) fn own_config(&self, subject: &Subject) -> Option<&Map<String, Value>> {
        self.configs.get(subject)
    }

    /// Returns a subject's setting, falling back to its context, the global context and then the default context.
    pub(super) fn setting(&self, subject: &Subject, name: &str) -> Option<&Value> {
        config_scopes(subject).iter().find_map(|scope| self.configs.get(scope)?.get(name))
    }

    /// Returns the name of a subject's compatibility level.
    pub(super) fn level_name(&self, subject: &Subject) -> &str {
        self.setting(subject, "compatibilityLevel").and_then(Value::as_str).unwrap_or(DEFAULT_LEVEL)
    }

    /// Returns a subject's compatibility level.
    pub(super) fn level(&self, subject: &Subject) -> Level {
        Level::named(self.level_name(subject)).unwrap_or(Level { backward: true, forward: false, transitive: false })
    }

    /// Returns the mode set directly on a subject, without inheritance.
    pub(super) fn own_mode(&self, subject: &Subject) -> Option<Mode> {
        self.modes.get(subject).copied()
    }

    /// Returns a subject's effective mode, with the same fallbacks as its settings.
    pub(super) fn mode(&self, subject: &Subject) -> Mode {
        config_scopes(subject).iter().find_map(|scope| self.own_mode(scope)).unwrap_or(Mode::ReadWrite)
    }

    /// Returns the context in which to resolve a schema ID. IDs are only unique within a context, so the search starts
    /// from `hint`, the subject named in the request. Tries that subject's context, then any context where a subject of
    /// the same name uses the ID, and then the default context. If `hint` is in the default context but does not use
    /// the ID, only the last two steps apply.
    pub(super) fn context_of<'a>(&'a self, id: i32, hint: &'a Subject) -> Option<&'a str> {
        let has_version = |context: &&str| {
            let subject = Subject { context: (*context).to_owned(), name: hint.name.clone() };
            self.versions(&subject).any(|(_, version)| version.id == id)
        };
        let own = hint.context.as_str();
        let has_id = |context: &&str| self.by_id(context, id).is_some();
        // Prefer the context that the request names.
        let named = Some(own).filter(|own| has_version(own) || *own != DEFAULT_CONTEXT && has_id(own));
        let found = named.or_else(|| self.contexts.keys().map(String::as_str).find(has_version));
        found.or_else(|| Some(DEFAULT_CONTEXT).filter(has_id))
    }

    /// Returns the subjects named like `hint` that use this ID in any context, if their schemas differ. Always empty if
    /// `hint` is outside the default context, because it then names its context explicitly.
    pub(super) fn ambiguous_subjects(&self, id: i32, hint: &Subject) -> Vec<String> {
        if hint.context != DEFAULT_CONTEXT {
            return Vec::new();
        }

        let found = self.contexts.keys().filter_map(|context| {
            let subject = Subject { context: context.clone(), name: hint.name.clone() };
            let (_, version) = self.versions(&subject).find(|(_, version)| version.id == id)?;
            Some((format!(":{context}:{}", hint.name), &version.definition))
        });
        let found: Vec<_> = found.collect();
        let differ = found.windows(2).any(|pair| pair[0].1.hash() != pair[1].1.hash());
        if differ { found.into_iter().map(|(subject, _)| subject).collect() } else { Vec::new() }
    }

    /// Returns a schema's ID and parsed form, from the context in which `subject` uses it. Falls back to the default
    /// context, and then to any context that has the ID.
    ///
    /// # Errors
    /// Returns 40403 if the schema does not exist. Returns 42201 if it cannot be parsed, or if the subject uses this ID
    /// for different schemas in several contexts.
    pub fn schema_of(&self, key: &SchemaKey, subject: &str) -> Result<RegisteredSchema, RegistryApiError> {
        let hint = Subject::parse(subject, DEFAULT_CONTEXT);
        let found = match key {
            SchemaKey::Id(id) => {
                let ambiguous_subjects = self.ambiguous_subjects(*id, &hint);
                if !ambiguous_subjects.is_empty() {
                    return Err(RegistryApiError::new(42201, ambiguous(*id, &ambiguous_subjects)));
                }
                let in_any_context =
                    || self.contexts.keys().map(String::as_str).find(|context| self.by_id(context, *id).is_some());
                self.context_of(*id, &hint).or_else(in_any_context).map(|context| (context, *id))
            }
            SchemaKey::Guid(hash) => self.by_hash(hash).next().map(|(context, id)| (context.as_str(), id)),
        };

        let found = found.and_then(|(context, id)| Some((context, id, self.by_id(context, id)?)));
        let (context, id, definition) =
            found.ok_or_else(|| RegistryApiError::new(40403, format!("{key} not found")))?;
        let parsed = self.parsed(definition, &Subject::all_of(context));
        parsed
            .map(|parsed| RegisteredSchema { id, parsed })
            .map_err(|problem| RegistryApiError::new(42201, format!("{key}: {problem}")))
    }

    /// Returns the schema ID and parsed schema of a subject's latest version, or `None` if there is none.
    pub fn latest(&self, subject: &str) -> Option<Result<RegisteredSchema, RegistryApiError>> {
        let subject = Subject::parse(subject, DEFAULT_CONTEXT);
        let (_, version) = self.live_versions(&subject).next_back()?;
        let parsed =
            self.parsed(&version.definition, &subject).map(|parsed| RegisteredSchema { id: version.id, parsed });
        Some(parsed.map_err(|problem| RegistryApiError::new(42201, format!("schema {}: {problem}", version.id))))
    }

    /// Parses a definition, resolving its references in the context of `subject`.
    ///
    /// # Errors
    /// Fails if the schema or one of its references is invalid.
    pub(super) fn parsed(&self, definition: &Definition, subject: &Subject) -> Result<Arc<ParsedSchema>, String> {
        definition.parsed(|| self.resolve_references(&definition.references, subject))
    }

    /// Resolves references transitively, and returns their schemas with dependencies first.
    ///
    /// # Errors
    /// Fails if a reference does not exist or there are too many references.
    pub(super) fn resolve_references(
        &self,
        references: &[Reference],
        subject: &Subject,
    ) -> Result<Vec<(String, Arc<Definition>)>, String> {
        let mut found: Vec<(String, Arc<Definition>)> = Vec::new();
        // Depth-first traversal: each reference stays on the stack until its own references are resolved.
        let mut pending: Vec<(Reference, Subject, bool)> =
            references.iter().rev().map(|reference| (reference.clone(), subject.clone(), false)).collect();
        while let Some((reference, parent, is_expanded)) = pending.pop() {
            if found.iter().any(|(name, _)| *name == reference.name) {
                continue;
            }

            let SubjectVersion { subject: target, number } = referred(&reference, &parent);
            let version = match number {
                // Version -1 means the latest version.
                -1 => self.live_versions(&target).next_back().map(|(_, version)| version),
                number => self.subjects.get(&target).and_then(|versions| versions.get(&number)),
            };
            let version = version.ok_or_else(|| {
                format!("reference {:?} is version {number} of subject {target}, which does not exist", reference.name)
            })?;

            let definition = version.definition.clone();
            if is_expanded || definition.references.is_empty() {
                found.push((reference.name, definition));
                continue;
            }
            if found.len() + pending.len() > MAX_REFERENCES {
                return Err(format!("it refers to more than {MAX_REFERENCES} schemas"));
            }
            pending.push((reference, parent, true));
            pending.extend(definition.references.iter().rev().map(|inner| (inner.clone(), target.clone(), false)));
        }

        Ok(found)
    }
}

/// The response field that lists [`RegistryImage::ambiguous_subjects`].
pub(super) const AMBIGUOUS_SUBJECTS_FIELD: &str = "ambiguousSubjects";

/// Returns the error message for an ID that refers to different schemas in `subjects`.
pub(super) fn ambiguous(id: i32, subjects: &[String]) -> String {
    let advice = "add /contexts/.NAME to the address of the registry, or delete the wrong subject permanently";
    format!(
        "schema {id} is ambiguous: the subjects {} have different schemas with this id: {advice}",
        subjects.join(" and ")
    )
}

/// Returns the subject and version that a reference points to, resolved in the context of `parent`.
pub(super) fn referred(reference: &Reference, parent: &Subject) -> SubjectVersion {
    SubjectVersion { subject: Subject::parse(&reference.subject, &parent.context), number: reference.version }
}

/// Returns the scope of a config or mode record. A record without a subject applies to the default context.
fn scope(subject: Option<&str>) -> Subject {
    subject.map_or_else(|| Subject::all_of(DEFAULT_CONTEXT), |subject| Subject::parse(subject, DEFAULT_CONTEXT))
}

/// Returns the scopes that a subject inherits its settings from, in order of precedence.
fn config_scopes(subject: &Subject) -> [Subject; 4] {
    let contexts = [subject.context.as_str(), GLOBAL_CONTEXT, DEFAULT_CONTEXT].map(Subject::all_of);
    let [own, global, default] = contexts;
    [subject.clone(), own, global, default]
}
