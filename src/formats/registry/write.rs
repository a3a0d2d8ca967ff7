//! Handles requests that modify the registry, by deciding which records to write and how to respond.
//!
//! Each request is evaluated against the state after all earlier records. Its response is only valid once its records
//! are stored.

use serde_json::{Map, Value, json};

use super::image::{RegistryImage, referred};
use super::levels::{self, Mode};
use super::problem::RegistryApiError;
use super::read::{RegistryResponse, SearchPurpose};
use super::records::{Record, StoredSchema};
use super::routes::{Number, Operation, PostedSchema};
use super::subject::{DEFAULT_CONTEXT, Subject};

/// The records and the response for a write request.
#[derive(Debug, Clone)]
pub struct WritePlan {
    /// The records to write atomically.
    pub records: Vec<Record>,
    /// The response to send once the records are stored.
    pub response: RegistryResponse,
}

impl WritePlan {
    fn answer(answer: Value) -> WritePlan {
        WritePlan { records: Vec::new(), response: RegistryResponse::Json(answer) }
    }
}

impl RegistryImage {
    /// Plans an operation that may modify the registry, without applying it.
    ///
    /// # Errors
    /// Returns the registry API error for a request that fails.
    pub fn decide(&self, operation: &Operation) -> Result<WritePlan, RegistryApiError> {
        match operation {
            Operation::Register(subject, posted) => {
                let mut decision = self.register(subject, posted)?;
                // Python's client caches the response's schema for its deserializer, which needs the same form that was
                // sent.
                if let RegistryResponse::Json(Value::Object(answer)) = &mut decision.response
                    && posted.filter.format.is_empty()
                    && posted.definition.is_descriptor()
                {
                    answer.insert("schema".to_owned(), posted.definition.text.as_str().into());
                }
                Ok(decision)
            }
            Operation::DeleteSubject(subject, permanent) => self.delete_subject(subject, *permanent),
            Operation::DeleteVersion(subject, number, permanent) => self.delete_version(subject, *number, *permanent),
            Operation::PutConfig(scope, request) => {
                self.check_writable(scope)?;
                let config = levels::updated(self.own_config(scope), request)?;

                // This request and its response use `compatibility`, while records and other responses use
                // `compatibilityLevel`.
                let level = config.get("compatibilityLevel").map(|level| ("compatibility".to_owned(), level.clone()));
                let others = config.iter().filter(|(key, _)| *key != "compatibilityLevel");
                let answer: Map<_, _> =
                    level.into_iter().chain(others.map(|(key, value)| (key.clone(), value.clone()))).collect();

                let records = vec![Record::Config(name(scope), Some(config))];
                Ok(WritePlan { records, response: RegistryResponse::Json(Value::Object(answer)) })
            }
            Operation::DeleteConfig(scope) => {
                self.check_writable(scope)?;
                let old = match (self.own_config(scope), scope.is_context()) {
                    (Some(config), _) => config.clone(),
                    (None, true) => Map::from_iter([("compatibilityLevel".to_owned(), self.level_name(scope).into())]),
                    (None, false) => {
                        let message = format!("Subject '{scope}' does not have subject-level compatibility configured");
                        return Err(RegistryApiError::new(40408, message));
                    }
                };
                let records = vec![Record::Config(name(scope), None)];
                Ok(WritePlan { records, response: RegistryResponse::Json(old.into()) })
            }
            Operation::PutMode(scope, mode, force) => self.put_mode(scope, *mode, *force),
            Operation::DeleteMode(scope) => {
                let old = self.own_mode(scope).or(scope.is_context().then_some(Mode::ReadWrite));
                let old = old.ok_or_else(|| {
                    let message = format!("Subject '{scope}' does not have subject-level mode configured");
                    RegistryApiError::new(40409, message)
                })?;
                let records = vec![Record::Mode(name(scope), None)];
                Ok(WritePlan { records, response: RegistryResponse::Json(json!({"mode": old.name()})) })
            }
            Operation::DeleteContext(context) => {
                if self.in_context(context).next().is_some() {
                    let message = format!("The specified context '{context}' is not empty.");
                    return Err(RegistryApiError::new(42211, message));
                }
                Ok(WritePlan { records: Vec::new(), response: RegistryResponse::Nothing })
            }
            _ => Err(RegistryApiError::new(500, "this request changes nothing")),
        }
    }

    /// Returns an error if `scope` is read-only.
    fn check_writable(&self, scope: &Subject) -> Result<(), RegistryApiError> {
        if self.mode(scope) == Mode::ReadOnly {
            let what = if scope.is_context() { "The registry".to_owned() } else { format!("Subject {scope}") };
            return Err(RegistryApiError::forbidden_by_mode(format!("{what} is in read-only mode")));
        }
        Ok(())
    }

    /// Plans the registration of a schema. If the subject already has an equivalent version, returns that version
    /// instead.
    fn register(&self, subject: &Subject, posted: &PostedSchema) -> Result<WritePlan, RegistryApiError> {
        let import_id = if self.mode(subject) == Mode::Import { posted.id } else { None };
        // Registering an existing schema succeeds even in read-only mode, so that a producer can restart.
        if import_id.is_none()
            && let Some((number, version)) = self.find_equivalent(subject, posted, SearchPurpose::Registration)?
            && posted.id.is_none_or(|id| id == version.id)
        {
            return Ok(WritePlan::answer(self.version_json(subject, number, version, &posted.filter.format)));
        }

        self.check_writable(subject)?;
        if let Some(id) = import_id {
            return self.import(subject, posted, id);
        }
        match (self.mode(subject), posted.id) {
            (Mode::Import, _) => {
                let message = format!("Subject {subject} is in import mode: give the schema's id");
                return Err(RegistryApiError::forbidden_by_mode(message));
            }
            (_, Some(_)) => {
                return Err(RegistryApiError::forbidden_by_mode(format!("Subject {subject} is not in import mode")));
            }
            _ => {}
        }

        let definition = self.to_valid_definition(subject, posted)?;
        let last = self.versions(subject).next_back().map_or(0, |(number, _)| number);
        if let Some(version) = posted.version.filter(|version| *version != last + 1) {
            let message = format!("version is {version}: the next version of subject {subject} is {}", last + 1);
            return Err(RegistryApiError::new(42201, message));
        }
        if !posted.force {
            self.check_compatible(subject, &definition)?;
        }

        let context = &subject.context;
        let id = self.id_of(context, &definition).unwrap_or_else(|| self.next_id(context));
        let mut records = Vec::new();
        // The new version reuses the schema's ID, so permanently delete this subject's soft-deleted versions with that
        // ID, unless another schema references them.
        for (number, _) in self.versions(subject).filter(|(_, version)| version.is_deleted && version.id == id) {
            if !self.is_referenced(subject, number) {
                records.push(Record::Schema { subject: subject.to_string(), version: number, schema: None });
            }
        }

        Ok(self.plan_new_version(subject, last + 1, StoredSchema { id, definition, is_deleted: false }, records))
    }

    /// Returns the plan that adds a version. The new version is written before `others`, which delete older versions,
    /// so that the schema is never left without a version.
    fn plan_new_version(&self, subject: &Subject, number: i32, schema: StoredSchema, others: Vec<Record>) -> WritePlan {
        let mut response = Map::new();
        response.insert("subject".to_owned(), subject.to_string().into());
        response.insert("version".to_owned(), number.into());
        response.insert("id".to_owned(), schema.id.into());
        response.insert("guid".to_owned(), schema.definition.guid().into());
        response.insert("schemaType".to_owned(), schema.definition.kind.name().into());
        schema.definition.describe(&mut response);
        response.insert("schema".to_owned(), schema.definition.text.as_str().into());
        let mut records = vec![Record::Schema { subject: subject.to_string(), version: number, schema: Some(schema) }];
        records.extend(others);
        WritePlan { records, response: RegistryResponse::Json(Value::Object(response)) }
    }

    /// Imports a schema with the ID, and optionally the version number, that it has in another registry.
    fn import(&self, subject: &Subject, posted: &PostedSchema, id: i32) -> Result<WritePlan, RegistryApiError> {
        let definition = posted.definition.clone();
        // The text is stored unchanged, but it must parse.
        self.parsed(&definition, subject).map_err(|problem| super::read::invalid(&definition, &problem))?;
        if self.by_id(&subject.context, id).is_some_and(|known| known.hash() != definition.hash()) {
            return Err(RegistryApiError::forbidden_by_mode(format!(
                "Overwrite new schema with id {id} is not permitted."
            )));
        }
        let last = self.versions(subject).next_back().map_or(0, |(number, _)| number);
        let number = posted.version.unwrap_or(last + 1);
        Ok(self.plan_new_version(subject, number, StoredSchema { id, definition, is_deleted: false }, Vec::new()))
    }

    fn check_compatible(
        &self,
        subject: &Subject,
        definition: &super::definition::Definition,
    ) -> Result<(), RegistryApiError> {
        let level = self.level(subject);
        // If a compatibility group is set, only compare versions that have the same value for that metadata property.
        let group = self.setting(subject, "compatibilityGroup").and_then(Value::as_str).map(str::to_owned);
        let group_value = |metadata: &Option<Value>| {
            let group = group.as_deref()?;
            metadata.as_ref()?.get("properties")?.get(group).cloned()
        };
        let new_group = group_value(&definition.metadata);
        let live = self
            .live_versions(subject)
            .rev()
            .filter(|(_, version)| group_value(&version.definition.metadata) == new_group);
        let versions: Vec<_> = live.take(if level.transitive { usize::MAX } else { 1 }).collect();

        let found = self.incompatibilities(subject, definition, level, &versions)?;
        if found.is_empty() {
            return Ok(());
        }

        let mut message = format!(
            "Schema being registered is incompatible with an earlier schema for subject \"{subject}\", details: [{}] \
             (compatibility level: {})",
            found.join("; "),
            self.level_name(subject)
        );
        if let Ok(new) = self.parsed(definition, subject)
            && let Some((_, latest)) = versions.first()
            && let Ok(latest) = self.parsed(&latest.definition, subject)
            && let Some(advice) = new.strategy_advice(&latest, &subject.name)
        {
            message = format!("{message}. {advice}");
        }
        Err(RegistryApiError::new(40901, message))
    }

    /// Plans a subject's deletion. As in Confluent's registry, a permanent deletion must follow a soft deletion.
    fn delete_subject(&self, subject: &Subject, permanent: bool) -> Result<WritePlan, RegistryApiError> {
        self.check_writable(subject)?;
        let all: Vec<i32> = self.versions(subject).map(|(number, _)| number).collect();
        let live: Vec<i32> = self.live_versions(subject).map(|(number, _)| number).collect();

        match (all.last(), permanent, live.is_empty()) {
            (None, ..) => Err(RegistryApiError::no_subject(subject)),
            (_, true, false) => {
                let message = format!("Subject '{subject}' was not deleted first before being permanently deleted");
                Err(RegistryApiError::new(40405, message))
            }
            (_, false, true) => {
                let message = format!("Subject '{subject}' was soft deleted.Set permanent=true to delete permanently");
                Err(RegistryApiError::new(40404, message))
            }
            (_, true, true) => {
                self.check_unreferenced(subject, permanent)?;
                let mut records = self.removal_records(subject, &all);
                records.extend(self.settings_tombstones(subject));
                Ok(WritePlan { records, response: RegistryResponse::Json(all.into()) })
            }
            (Some(last), false, false) => {
                self.check_unreferenced(subject, permanent)?;
                let mut records = vec![Record::DeleteSubject(subject.to_string(), *last)];
                records.extend(self.settings_tombstones(subject));
                Ok(WritePlan { records, response: RegistryResponse::Json(live.into()) })
            }
        }
    }

    /// Returns an error if another subject references this one. Records written with a soft-deleted version are still
    /// readable, so that version's references block a permanent deletion.
    fn check_unreferenced(&self, subject: &Subject, permanent: bool) -> Result<(), RegistryApiError> {
        for (other, versions) in self.subjects.iter().filter(|(other, _)| *other != subject) {
            let versions = versions.values().filter(|version| permanent || !version.is_deleted);
            let mut targets =
                versions.flat_map(|version| &version.definition.references).map(|reference| referred(reference, other));
            if let Some(target) = targets.find(|target| target.subject == *subject) {
                return Err(referenced(subject, target.number));
            }
        }
        Ok(())
    }

    fn removal_records(&self, subject: &Subject, versions: &[i32]) -> Vec<Record> {
        let record = |version: &i32| Record::Schema { subject: subject.to_string(), version: *version, schema: None };
        versions.iter().map(record).collect()
    }

    /// Returns the tombstones that delete a subject's config and mode.
    fn settings_tombstones(&self, subject: &Subject) -> Vec<Record> {
        let config = self.own_config(subject).map(|_| Record::Config(name(subject), None));
        let mode = self.own_mode(subject).map(|_| Record::Mode(name(subject), None));
        config.into_iter().chain(mode).collect()
    }

    /// Plans a version's deletion, where `None` means the latest version. A permanent deletion must follow a soft
    /// deletion.
    fn delete_version(
        &self,
        subject: &Subject,
        number: Number,
        permanent: bool,
    ) -> Result<WritePlan, RegistryApiError> {
        self.check_writable(subject)?;
        let (number, version) = match number {
            None => self.version(subject, None, permanent)?,
            Some(_) => {
                let includes_deleted = true;
                self.version(subject, number, includes_deleted)?
            }
        };

        let reject = |code, message: &str| {
            Err(RegistryApiError::new(code, format!("Subject '{subject}' Version {number} was {message}")))
        };
        match (version.is_deleted, permanent) {
            (true, false) => return reject(40406, "soft deleted.Set permanent=true to delete permanently"),
            (false, true) => return reject(40407, "not deleted first before being permanently deleted"),
            _ => {}
        }
        if self.is_referenced(subject, number) {
            return Err(referenced(subject, number));
        }

        let records = if permanent {
            let mut records = self.removal_records(subject, &[number]);
            // Deleting the last version removes the subject, so delete its config and mode too.
            if self.versions(subject).count() == 1 {
                records.extend(self.settings_tombstones(subject));
            }
            records
        } else {
            let definition = (*version.definition).clone();
            let schema = Some(StoredSchema { id: version.id, definition, is_deleted: true });
            vec![Record::Schema { subject: subject.to_string(), version: number, schema }]
        };
        Ok(WritePlan { records, response: RegistryResponse::Json(number.into()) })
    }

    /// Plans a mode change. Entering import mode requires `force` if the scope has live versions.
    fn put_mode(&self, scope: &Subject, mode: Mode, force: bool) -> Result<WritePlan, RegistryApiError> {
        let mut records = Vec::new();
        if mode == Mode::Import && self.mode(scope) != Mode::Import {
            let affected: Vec<&Subject> = if scope.is_context() {
                self.in_context(&scope.context).map(|(subject, _)| subject).collect()
            } else {
                self.subjects.get_key_value(scope).map(|(subject, _)| subject).into_iter().collect()
            };
            if !force && affected.iter().any(|subject| self.live_versions(subject).next().is_some()) {
                let message = "Cannot import since found existing subjects: delete them, or add force=true";
                return Err(RegistryApiError::forbidden_by_mode(message));
            }

            // Clear soft-deleted versions, whose IDs may belong to other schemas in the source registry.
            let has_deleted = |subject: &&Subject| self.versions(subject).any(|(_, version)| version.is_deleted);
            records.extend(
                affected.into_iter().filter(has_deleted).map(|subject| Record::ClearSubject(subject.to_string())),
            );
        }

        records.push(Record::Mode(name(scope), Some(mode.name().to_owned())));
        Ok(WritePlan { records, response: RegistryResponse::Json(json!({"mode": mode.name()})) })
    }
}

fn referenced(subject: &Subject, number: i32) -> RegistryApiError {
    let key = format!("{{magic=1,keytype=SCHEMA,subject={subject},version={number}}}");
    RegistryApiError::new(42206, format!("One or more references exist to the schema {key}."))
}

/// Returns the subject name to store in a record, or `None` for the default context.
fn name(scope: &Subject) -> Option<String> {
    (*scope != Subject::all_of(DEFAULT_CONTEXT)).then(|| scope.to_string())
}
