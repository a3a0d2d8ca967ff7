//! Authorization of schema registry requests, if the broker has an authorizer.
//!
//! Subjects are protected by topic ACLs. The subjects `orders-key` and `orders-value` map to the topic `orders`. Any
//! other subject maps to a topic of the same name, so that a prefixed ACL covers `orders-com.shop.Order`.
//!
//! | operation | permission |
//! |---|---|
//! | reading a subject's schemas, settings or mode, or checking compatibility | Describe on the topic (implied by Read and Write) |
//! | reading a schema by its id | Describe on the topic of one of its subjects |
//! | registering, deleting | Write on the topic |
//! | changing the settings or the mode of a subject | AlterConfigs on the topic |
//! | changing the global settings or mode, deleting a context | AlterConfigs on the cluster |
//! | posting a reference, setting or following an alias | also Describe on the topic of the target |
//! | listing | results include only subjects that the client may describe |

use std::net::IpAddr;

use bytes::Bytes;
use serde_json::{Map, Value};
use strandline_common::principal::Principal;
use strandline_protocol::acl::Operation as Permission;
use strandline_registry::{Operation, RegistryApiError, Subject, definition, percent, routes};

use super::{ResponseSource, SchemaRegistry, SchemaRegistryHttpRequest, SchemaRegistryHttpResponse};
use crate::access::authorizer::AuthorizerResource;

/// The permission that an operation needs.
enum SchemaRegistryPermission<'a> {
    Nothing,
    /// The given permission on the subject's topic, or on the cluster for a whole context.
    On(Permission, &'a Subject),
    /// AlterConfigs on the cluster, for this context.
    OnContext(Subject),
    /// Describe on the topic of any subject that uses this schema id, in the context that the given subject resolves
    /// to.
    OfSchema(&'a Subject, i32),
    /// Describe on the topic of any subject that uses the schema with this GUID.
    OfGuid(String),
}

fn required_permission(operation: &Operation) -> SchemaRegistryPermission<'_> {
    match operation {
        Operation::Lookup(subject, _)
        | Operation::Check(subject, ..)
        | Operation::WithMetadata(subject, ..)
        | Operation::Versions(subject, ..)
        | Operation::Version(subject, ..)
        | Operation::VersionText(subject, ..)
        | Operation::ReferencedBy(subject, ..) => SchemaRegistryPermission::On(Permission::Describe, subject),
        Operation::Config(scope, _) | Operation::Mode(scope, _) if !scope.is_context() => {
            SchemaRegistryPermission::On(Permission::Describe, scope)
        }
        Operation::Register(subject, _)
        | Operation::DeleteSubject(subject, _)
        | Operation::DeleteVersion(subject, ..) => SchemaRegistryPermission::On(Permission::Write, subject),
        Operation::PutConfig(scope, _)
        | Operation::DeleteConfig(scope)
        | Operation::PutMode(scope, ..)
        | Operation::DeleteMode(scope) => SchemaRegistryPermission::On(Permission::AlterConfigs, scope),
        Operation::ById(id, hint)
        | Operation::TextById(id, hint)
        | Operation::SubjectsById(id, hint)
        | Operation::VersionsById(id, hint) => SchemaRegistryPermission::OfSchema(&hint.subject, *id),
        Operation::ByGuid(hash, _) | Operation::IdsByGuid(hash) => {
            SchemaRegistryPermission::OfGuid(definition::guid(hash))
        }
        Operation::DeleteContext(context) => SchemaRegistryPermission::OnContext(Subject::all_of(context)),
        Operation::Hello
        | Operation::Types
        | Operation::ClusterId
        | Operation::ServerVersion
        | Operation::Contexts(_)
        | Operation::Subjects(_)
        | Operation::Schemas(_)
        | Operation::Config(..)
        | Operation::Mode(..) => SchemaRegistryPermission::Nothing,
    }
}

/// Returns whether a subject's stored name parses back to the same subject, rather than to a different subject.
fn is_canonical(subject: &Subject) -> bool {
    Subject::parse(&subject.to_string(), ".") == *subject
}

fn alias_in(config: &Map<String, Value>, subject: &Subject) -> Option<Subject> {
    let alias = config.get("alias")?.as_str().filter(|alias| !alias.is_empty())?;
    Some(Subject::parse(alias, &subject.context))
}

/// Names a subject and the ACL resource that protects it.
fn protected_by(subject: &Subject) -> String {
    if subject.is_context() {
        "the cluster".to_owned()
    } else {
        format!("{subject} (see the ACLs of topic {})", topic(subject))
    }
}

fn access_denied_error(principal: &Principal, permission: Permission, name: &str) -> RegistryApiError {
    tracing::info!(%principal, %permission, subject = name, "schema registry: operation denied");
    RegistryApiError::new(40301, format!("{principal} is denied operation {permission} on {name}"))
}

/// Returns the topic whose ACLs protect a subject.
fn topic(subject: &Subject) -> &str {
    let name = subject.name.as_str();
    name.strip_suffix("-value").or_else(|| name.strip_suffix("-key")).unwrap_or(name)
}

impl SchemaRegistry {
    /// Returns an error if the client is not authorized to perform the operation.
    pub(super) async fn authorize(
        &self,
        operation: &Operation,
        client: (&Principal, IpAddr),
        source: ResponseSource,
    ) -> Result<(), RegistryApiError> {
        if self.access.authorizer.is_none() {
            return Ok(());
        }

        self.authorize_operation(operation, client, source).await?;
        let targets = self.indirect_targets(operation, source).await?;
        match targets.iter().find(|target| !self.is_allowed(client, Permission::Describe, target)) {
            Some(target) => Err(access_denied_error(client.0, Permission::Describe, &protected_by(target))),
            None => Ok(()),
        }
    }

    /// Returns the subjects that an operation reaches through references or an alias.
    async fn indirect_targets(
        &self,
        operation: &Operation,
        source: ResponseSource,
    ) -> Result<Vec<Subject>, RegistryApiError> {
        Ok(match operation {
            Operation::Register(subject, posted)
            | Operation::Lookup(subject, posted)
            | Operation::Check(subject, _, posted) => {
                let references = posted.definition.references.iter();
                references.map(|reference| Subject::parse(&reference.subject, &subject.context)).collect()
            }
            Operation::PutConfig(subject, config) => Vec::from_iter(alias_in(config, subject)),
            Operation::WithMetadata(subject, ..)
            | Operation::Versions(subject, ..)
            | Operation::Version(subject, ..)
            | Operation::VersionText(subject, ..) => {
                let path = format!("/config/{}", percent::encode(&subject.to_string()));
                let config = self.get(path, String::new(), source).await?;
                Vec::from_iter(config.as_object().and_then(|config| alias_in(config, subject)))
            }
            _ => Vec::new(),
        })
    }

    /// Checks the permission on the operation's own target. Reading a schema by id or GUID requires Describe on any one
    /// of its subjects.
    async fn authorize_operation(
        &self,
        operation: &Operation,
        client: (&Principal, IpAddr),
        source: ResponseSource,
    ) -> Result<(), RegistryApiError> {
        let (permission, name) = match required_permission(operation) {
            SchemaRegistryPermission::Nothing => return Ok(()),
            SchemaRegistryPermission::On(permission, subject) if self.is_allowed(client, permission, subject) => {
                return Ok(());
            }
            SchemaRegistryPermission::On(permission, subject) => (permission, protected_by(subject)),
            SchemaRegistryPermission::OnContext(context)
                if self.is_allowed(client, Permission::AlterConfigs, &context) =>
            {
                return Ok(());
            }
            SchemaRegistryPermission::OnContext(context) => (Permission::AlterConfigs, protected_by(&context)),
            SchemaRegistryPermission::OfSchema(hint, _) if !is_canonical(hint) => {
                (Permission::Describe, hint.to_string())
            }
            SchemaRegistryPermission::OfSchema(hint, id) => {
                let query = format!("deleted=true&subject={}", percent::encode(&hint.to_string()));
                let subjects = self.get_list_with_query(format!("/schemas/ids/{id}/subjects"), query, source).await?;
                let first_subject = subjects.first().and_then(Value::as_str).map(|name| Subject::parse(name, "."));
                if self.may_see(client, &first_subject.as_ref().unwrap_or(hint).context, id, source).await? {
                    return Ok(());
                }
                (Permission::Describe, format!("the subjects of schema {id}"))
            }
            SchemaRegistryPermission::OfGuid(guid) => {
                let ids = self.get_list(format!("/schemas/guids/{guid}/ids"), source).await?;
                for entry in &ids {
                    let context = entry.get("context").and_then(Value::as_str).unwrap_or_default();
                    let id = entry.get("id").and_then(Value::as_i64).and_then(|id| i32::try_from(id).ok());
                    if self.may_see(client, context, id.unwrap_or_default(), source).await? {
                        return Ok(());
                    }
                }
                // No schema has this GUID, so there is nothing to protect.
                if ids.is_empty() {
                    return Ok(());
                }
                (Permission::Describe, format!("the subjects of schema {guid}"))
            }
        };

        Err(access_denied_error(client.0, permission, &name))
    }

    /// Returns whether the client may see a schema. Also returns `true` if the schema does not exist.
    async fn may_see(
        &self,
        client: (&Principal, IpAddr),
        context: &str,
        id: i32,
        source: ResponseSource,
    ) -> Result<bool, RegistryApiError> {
        let context = percent::encode(context);
        let subjects = self.get_list(format!("/contexts/{context}/schemas/ids/{id}/subjects"), source).await?;
        let mut known = subjects.iter().filter_map(Value::as_str).map(|name| Subject::parse(name, "."));
        Ok(subjects.is_empty() || known.any(|subject| self.is_allowed(client, Permission::Describe, &subject)))
    }

    /// Reads a list from the registry, including deleted subjects. Returns an empty list if the resource does not
    /// exist.
    async fn get_list(&self, path: String, source: ResponseSource) -> Result<Vec<Value>, RegistryApiError> {
        self.get_list_with_query(path, "deleted=true".to_owned(), source).await
    }

    async fn get_list_with_query(
        &self,
        path: String,
        query: String,
        source: ResponseSource,
    ) -> Result<Vec<Value>, RegistryApiError> {
        Ok(serde_json::from_value(self.get(path, query, source).await?).unwrap_or_default())
    }

    /// Reads from the registry without authorization. Returns null if the resource does not exist.
    async fn get(&self, path: String, query: String, source: ResponseSource) -> Result<Value, RegistryApiError> {
        let request = SchemaRegistryHttpRequest { method: "GET".to_owned(), path, query, body: Bytes::new() };
        let operation = routes::operation(&request.method, &request.path, &request.query, &request.body)?;
        let response = self.execute(&request, &operation, source).await?;
        match response.status {
            200 => Ok(serde_json::from_slice(&response.body).unwrap_or_default()),
            404 => Ok(Value::Null),
            _ => Err(RegistryApiError::new(
                50001,
                format!("could not check permissions: {}", String::from_utf8_lossy(&response.body)),
            )),
        }
    }

    fn is_allowed(&self, client: (&Principal, IpAddr), permission: Permission, subject: &Subject) -> bool {
        let resource =
            if subject.is_context() { AuthorizerResource::CLUSTER } else { AuthorizerResource::topic(topic(subject)) };
        self.access
            .authorizer
            .as_ref()
            .is_none_or(|authorizer| is_canonical(subject) && authorizer.allows(client, permission, resource))
    }

    /// Filters a list response down to the subjects that the client may describe.
    pub(super) fn filter_visible(
        &self,
        operation: &Operation,
        client: (&Principal, IpAddr),
        response: SchemaRegistryHttpResponse,
    ) -> SchemaRegistryHttpResponse {
        let is_list = matches!(
            operation,
            Operation::Subjects(_) | Operation::Schemas(_) | Operation::SubjectsById(..) | Operation::VersionsById(..)
        );
        if self.access.authorizer.is_none() || !is_list {
            return response;
        }
        let Ok(Value::Array(mut items)) = serde_json::from_slice(&response.body) else { return response };
        items.retain(|item| {
            let name = item.as_str().or_else(|| item.get("subject")?.as_str()).unwrap_or_default();
            self.is_allowed(client, Permission::Describe, &Subject::parse(name, "."))
        });
        SchemaRegistryHttpResponse { body: Value::Array(items).to_string().into(), ..response }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_and_value_subjects_map_to_their_topic() {
        for (name, expected) in [
            ("orders-value", "orders"),
            ("a-key-key", "a-key"),
            (":.dev:orders-key", "orders"),
            ("orders-com.shop.Order", "orders-com.shop.Order"),
        ] {
            assert_eq!(topic(&Subject::parse(name, ".")), expected);
        }
    }
}
