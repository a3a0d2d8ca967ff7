//! Builds error responses for any request, using the message tables.
//!
//! [`refuse`] walks the response struct and sets its top-level error code if it has one. Otherwise it adds an item with
//! the error code for each topic, partition, group or resource named in the request. Each identifier is copied into the
//! response field that echoes it (see `identifier_kind`), and all other fields keep their defaults.
//!
//! The other functions reject one topic in a multi-topic request: [`split`] separates the topic from the request,
//! [`merge`] combines the two responses, and [`refuse_topics`] sets the error in an existing response.

use strandline_common::ids::Uuid;

use super::api::ApiKey;
use super::error::ErrorCode;
use super::fields::{FieldValueMut, MessageArray, MessageFieldMut, VisitMessageFields};
use super::message::{AnyMessage, Request};
use super::messages::{new_request, new_response};
use super::primitives::Str;

/// A topic's name and ID, since a message may use either.
#[derive(Debug, Clone)]
pub struct TopicNameAndId {
    /// The topic name.
    pub name: String,
    /// The topic ID, or `None` if the topic does not exist.
    pub id: Option<Uuid>,
}

/// Builds the response that fails `request` with `code`. Returns `None` if the response has no error field.
pub fn refuse<R: Request>(request: &mut R, version: i16, code: ErrorCode) -> Option<R::Response> {
    let mut response = R::Response::default();
    refuse_in(&mut response, R::KEY, request, version, code).then_some(response)
}

/// Like [`refuse`], but for a type-erased request of `api`.
pub fn refuse_any(
    api: ApiKey,
    request: &mut dyn VisitMessageFields,
    version: i16,
    code: ErrorCode,
) -> Option<Box<dyn AnyMessage>> {
    let mut response = new_response(api);
    refuse_in(&mut *response, api, request, version, code).then_some(response)
}

fn refuse_in(
    response: &mut dyn VisitMessageFields,
    api: ApiKey,
    request: &mut dyn VisitMessageFields,
    version: i16,
    code: ErrorCode,
) -> bool {
    let echoed = read_struct(request, version);
    // A top-level Fetch error refers to the fetch session, and clients do not report it to the application.
    let refusal = ErrorResponseParams { version, code, prefers_item_errors: api == ApiKey::Fetch };
    refusal.copy_names(response, &echoed);
    refusal.fill(response, &echoed)
}

/// Like [`refuse_any`], but sets the error on each requested item even if the response has a top-level error code.
pub fn refuse_items(
    api: ApiKey,
    request: &mut dyn VisitMessageFields,
    version: i16,
    code: ErrorCode,
) -> Option<Box<dyn AnyMessage>> {
    let mut response = new_response(api);
    let echoed = read_struct(request, version);
    ErrorResponseParams { version, code, prefers_item_errors: true }.fill(&mut *response, &echoed).then_some(response)
}

/// Identifies the resource that one item in a request's list refers to.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RequestedResourceId {
    /// The name of a topic, group or resource.
    pub name: Option<Str>,
    /// The id of a topic.
    pub id: Option<Uuid>,
    /// The resource type, in config requests.
    pub kind: Option<i64>,
}

impl RequestedResourceId {
    /// Extracts the name, id and resource type from an item of a request's list.
    fn from_item(value: FieldValueMut<'_>, version: i16) -> RequestedResourceId {
        let mut item = RequestedResourceId::default();
        match value {
            FieldValueMut::Text(name) => item.name = Some(name.clone()),
            FieldValueMut::Struct(fields) => {
                fields.each_field(version, &mut |field| {
                    let identifier = identifier_kind(field.name);
                    match (identifier, read(field.value, version)) {
                        (Some("group_id" | "transactional_id"), Some(EchoedRequestField::Text(name))) => {
                            item.name = Some(name);
                        }
                        (Some("topic" | "resource_name"), Some(EchoedRequestField::Text(name))) => {
                            item.name = Some(name).filter(|name| !name.is_empty());
                        }
                        (Some("topic_id"), Some(EchoedRequestField::Id(id))) => {
                            item.id = Some(id).filter(|id| *id != Uuid::ZERO);
                        }
                        (Some("resource_type"), Some(EchoedRequestField::Int(kind))) => item.kind = Some(kind),
                        _ => {}
                    }
                });
            }
            _ => {}
        }
        item
    }
}

/// The items that [`remove`] took out of a request.
pub struct RemovedItems {
    /// A copy of the request with only the removed items.
    pub request: Box<dyn AnyMessage>,
    /// Whether all items were removed.
    pub is_whole_request: bool,
}

/// Removes the items that `allows` rejects from every list field whose name starts with `list`. Returns `None` if
/// nothing was removed.
pub fn remove(
    request: &mut dyn AnyMessage,
    version: i16,
    list: &str,
    allows: &mut dyn FnMut(&RequestedResourceId) -> bool,
) -> Option<RemovedItems> {
    let mut is_allowed = Vec::new();
    request.each_field(version, &mut |field| {
        if field.name.starts_with(list)
            && let FieldValueMut::List(items) = field.value
        {
            items.each_item(&mut |item| is_allowed.push(allows(&RequestedResourceId::from_item(item, version))));
        }
    });
    if is_allowed.iter().all(|is_allowed| *is_allowed) {
        return None;
    }

    let mut removed = request.clone_any();
    // The original keeps the allowed items, and the copy keeps the rejected ones.
    for (request, is_kept) in [(request, true), (&mut *removed, false)] {
        let mut decisions = is_allowed.iter();
        request.each_field(version, &mut |field| {
            if field.name.starts_with(list)
                && let FieldValueMut::List(items) = field.value
            {
                items.retain(&mut |_| decisions.next() == Some(&is_kept));
            }
        });
    }

    Some(RemovedItems { request: removed, is_whole_request: !is_allowed.contains(&true) })
}

/// Returns whether an error response of `api` has a separate error for each topic.
pub fn has_topic_errors(api: ApiKey) -> bool {
    let version = api.spec().served.max;
    // Some versions have only the name, and some only the id.
    let topic = TopicNameAndId { name: "t".to_owned(), id: Some(Uuid([1; 16])) };

    // Build a request for a dummy topic, and check whether its error response mentions that topic.
    let mut request = new_request(api);
    let mut has_topic = false;
    request.each_field(version, &mut |field| {
        if is_topics(field.name)
            && let FieldValueMut::List(list) = field.value
        {
            has_topic |= list.push(&mut |mut item| set_topic(&mut item, version, &topic));
        }
    });

    let response = refuse_any(api, &mut *request, version, ErrorCode::UNKNOWN_SERVER_ERROR);
    has_topic
        && response.is_some_and(|mut response| refuse_topics(&mut *response, version, Some(&topic), ErrorCode::NONE))
}

/// A request split into the part for one topic and the remainder, if any.
pub type RequestSplitByTopic = (Box<dyn AnyMessage>, Option<Box<dyn AnyMessage>>);

/// Splits `request` into the part for `topic` and the remainder. Returns `None` if the request does not name the topic.
pub fn split(request: &dyn AnyMessage, version: i16, topic: &TopicNameAndId) -> Option<RequestSplitByTopic> {
    let topic_part = filter_topics(request, version, topic, TopicSelection::Only)?;
    let remainder = filter_topics(request, version, topic, TopicSelection::AllOthers);
    Some((topic_part, remainder))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TopicSelection {
    Only,
    AllOthers,
}

/// Copies `request` with either only `topic` or only the other topics. Returns `None` if no topic is left.
fn filter_topics(
    request: &dyn AnyMessage,
    version: i16,
    topic: &TopicNameAndId,
    selection: TopicSelection,
) -> Option<Box<dyn AnyMessage>> {
    let mut part = request.clone_any();
    let mut kept_count = 0;
    part.each_field(version, &mut |field| {
        if is_topics(field.name)
            && let FieldValueMut::List(list) = field.value
        {
            list.retain(&mut |mut item| {
                let is_kept = is_topic(&mut item, version, topic) == (selection == TopicSelection::Only);
                kept_count += usize::from(is_kept);
                is_kept
            });
        }
    });
    (kept_count > 0).then_some(part)
}

/// Appends the items of `part` to `response`.
pub fn merge(response: &mut dyn VisitMessageFields, version: i16, part: &mut dyn VisitMessageFields) {
    let mut lists: Vec<(&str, &mut dyn MessageArray)> = Vec::new();
    part.each_field(version, &mut |field| {
        if let FieldValueMut::List(list) = field.value {
            lists.push((field.name, list));
        }
    });
    response.each_field(version, &mut |field| {
        let from = lists.iter_mut().find(|(name, _)| *name == field.name);
        if let (FieldValueMut::List(list), Some((_, from))) = (field.value, from) {
            list.append(&mut **from);
        }
    });
}

/// Replaces the results for `topic` in `response` with the error `code`, or the results for all topics if `topic` is
/// `None`. Returns whether any result was replaced.
pub fn refuse_topics(
    response: &mut dyn VisitMessageFields,
    version: i16,
    topic: Option<&TopicNameAndId>,
    code: ErrorCode,
) -> bool {
    let refusal = ErrorResponseParams { version, code, prefers_item_errors: false };
    let mut is_refused = false;

    response.each_field(version, &mut |field| {
        let FieldValueMut::List(list) = field.value else { return };
        for index in 0..list.count() {
            let mut item = list.item(index);
            let is_match = match topic {
                Some(topic) => is_topic(&mut item, version, topic),
                None => has_topic_name(&mut item, version),
            };

            let FieldValueMut::Struct(item) = item else { continue };
            if !is_match {
                is_refused |= refuse_topics(item, version, topic, code);
                continue;
            }

            let identifiers = read_struct(item, version);
            is_refused |= list.replace(index, &mut |new| match new {
                FieldValueMut::Struct(new) => refusal.fill_item(new, &identifiers),
                _ => false,
            });
        }
    });
    is_refused
}

/// Returns the integer field `name` of the request, also searching nested structs.
pub fn int(request: &mut dyn VisitMessageFields, version: i16, name: &str) -> Option<i64> {
    let mut found = None;
    request.each_field(version, &mut |field| match field.value {
        FieldValueMut::Struct(inner) => found = found.or_else(|| int(inner, version, name)),
        value if field.name == name => {
            if let Some(EchoedRequestField::Int(int)) = read(value, version) {
                found = Some(int);
            }
        }
        _ => {}
    });
    found
}

/// Returns the string field `name` of the request, or `None` if it is null or missing.
pub fn text(request: &mut dyn VisitMessageFields, version: i16, name: &str) -> Option<Str> {
    let mut found = None;
    request.each_field(version, &mut |field| {
        if field.name == name
            && let Some(EchoedRequestField::Text(text)) = read(field.value, version)
        {
            found = Some(text);
        }
    });
    found
}

/// A request value that the response may echo.
enum EchoedRequestField {
    Text(Str),
    Id(Uuid),
    Int(i64),
    List(Vec<EchoedRequestField>),
    Struct(Vec<(&'static str, EchoedRequestField)>),
}

/// Copies a request field, so that an error response can echo it. Returns `None` for nulls and unsupported types.
fn read(value: FieldValueMut<'_>, version: i16) -> Option<EchoedRequestField> {
    Some(match value {
        FieldValueMut::Text(text) => EchoedRequestField::Text(text.clone()),
        FieldValueMut::NullableText(text) => EchoedRequestField::Text(text.clone()?),
        FieldValueMut::Id(id) => EchoedRequestField::Id(*id),
        FieldValueMut::I8(int) => EchoedRequestField::Int((*int).into()),
        FieldValueMut::I16(int) => EchoedRequestField::Int((*int).into()),
        FieldValueMut::I32(int) => EchoedRequestField::Int((*int).into()),
        FieldValueMut::I64(int) => EchoedRequestField::Int(*int),
        FieldValueMut::Struct(fields) => read_struct(fields, version),
        FieldValueMut::List(list) => {
            let mut items = Vec::new();
            list.each_item(&mut |item| items.extend(read(item, version)));
            EchoedRequestField::List(items)
        }
        FieldValueMut::Error(_) | FieldValueMut::Other => return None,
    })
}

fn read_struct(fields: &mut dyn VisitMessageFields, version: i16) -> EchoedRequestField {
    let mut echoed = Vec::new();
    fields.each_field(version, &mut |field| {
        // These partitions are only removed from a fetch session.
        if field.name != "forgotten_topics_data" {
            echoed.extend(read(field.value, version).map(|value| (field.name, value)));
        }
    });
    EchoedRequestField::Struct(echoed)
}

/// Maps a field name to the kind of identifier that the field holds, because requests and responses name the same
/// identifier differently. Returns `None` if the field is not an identifier.
fn identifier_kind(name: &str) -> Option<&str> {
    match name {
        "name" | "topic" | "topic_name" => Some("topic"),
        "partition" | "partition_index" | "partition_id" | "index" => Some("partition"),
        "topic_id" | "group_id" | "member_id" | "transactional_id" | "key" | "user" | "log_dir" => Some(name),
        "resource_type" | "resource_name" | "entity_type" | "entity_name" => Some(name),
        _ => None,
    }
}

/// Returns whether the list field called `name` contains topics.
fn is_topics(name: &str) -> bool {
    name.starts_with("topic")
}

/// Returns whether a request or response item refers to `topic`.
fn is_topic(item: &mut FieldValueMut<'_>, version: i16, topic: &TopicNameAndId) -> bool {
    match item {
        FieldValueMut::Text(name) => name.as_str() == topic.name,
        FieldValueMut::Struct(item) => {
            let mut is_match = false;
            item.each_field(version, &mut |field| match (identifier_kind(field.name), field.value) {
                (Some("topic"), FieldValueMut::Text(name)) => is_match |= name.as_str() == topic.name,
                (Some("topic"), FieldValueMut::NullableText(name)) => is_match |= name.as_deref() == Some(&topic.name),
                (Some("topic_id"), FieldValueMut::Id(id)) => is_match |= topic.id == Some(*id),
                _ => {}
            });
            is_match
        }
        _ => false,
    }
}

fn has_topic_name(item: &mut FieldValueMut<'_>, version: i16) -> bool {
    let mut has_name = false;
    if let FieldValueMut::Struct(item) = item {
        item.each_field(version, &mut |field| {
            has_name |= matches!(identifier_kind(field.name), Some("topic" | "topic_id"))
        });
    }
    has_name
}

/// Writes the topic's name or id into a request item. Returns whether the item has a field for either.
fn set_topic(item: &mut FieldValueMut<'_>, version: i16, topic: &TopicNameAndId) -> bool {
    let mut is_set = false;
    match item {
        FieldValueMut::Text(text) => {
            **text = topic.name.as_str().into();
            is_set = true;
        }
        FieldValueMut::Struct(item) => {
            item.each_field(version, &mut |field| match (identifier_kind(field.name), field.value) {
                (Some("topic"), FieldValueMut::Text(text)) => {
                    *text = topic.name.as_str().into();
                    is_set = true;
                }
                (Some("topic"), FieldValueMut::NullableText(text)) => {
                    *text = Some(topic.name.as_str().into());
                    is_set = true;
                }
                (Some("topic_id"), FieldValueMut::Id(id)) => {
                    *id = topic.id.unwrap_or_default();
                    is_set = true;
                }
                // Add a partition, because some responses report errors only per partition.
                (_, FieldValueMut::List(partitions)) => drop(partitions.push(&mut |_| true)),
                _ => {}
            })
        }
        _ => {}
    }
    is_set
}

/// The error code to set in a response, and the level to set it at.
struct ErrorResponseParams {
    version: i16,
    code: ErrorCode,
    /// Whether to set the error on each item even if the response has a top-level error code.
    prefers_item_errors: bool,
}

impl ErrorResponseParams {
    /// Sets the error in a default-initialized response struct. Returns whether there was an error field to set.
    fn fill(&self, response: &mut dyn VisitMessageFields, echoed: &EchoedRequestField) -> bool {
        let mut error = None;
        let mut lists = Vec::new();
        response.each_field(self.version, &mut |field| match field {
            MessageFieldMut {
                name: "error_code" | "partition_error_code", value: FieldValueMut::Error(code), ..
            } => error = Some(code),
            MessageFieldMut { value: FieldValueMut::List(list), .. } => lists.push(list),
            MessageFieldMut { nullable: false, value: FieldValueMut::NullableText(text), .. } => {
                *text = Some(Str::EMPTY)
            }
            _ => {}
        });

        // Prefer the struct's own error field, unless it has none or this API reports errors per item.
        let mut has_items = false;
        if error.is_none() || self.prefers_item_errors {
            for list in lists {
                has_items |= self.fill_list(list, echoed);
            }
        }

        match error {
            Some(error) if !has_items => {
                *error = self.code;
                true
            }
            _ => has_items,
        }
    }

    /// Like `fill`, for a list item. Returns `false` if the item has identifier fields and `echoed` supplies none of
    /// them.
    fn fill_item(&self, item: &mut dyn VisitMessageFields, echoed: &EchoedRequestField) -> bool {
        self.fill(item, echoed) && self.copy_names(item, echoed).is_none_or(|has_copied| has_copied)
    }

    /// Copies the identifiers in `echoed` into the response fields that echo them. Returns whether any was copied, or
    /// `None` if the response has no identifier field.
    fn copy_names(&self, response: &mut dyn VisitMessageFields, echoed: &EchoedRequestField) -> Option<bool> {
        let mut has_copied = None;
        response.each_field(self.version, &mut |mut field| {
            // A quota entity is identified by a list of names.
            if let (EchoedRequestField::Struct(fields), "entity", FieldValueMut::List(list)) =
                (echoed, field.name, &mut field.value)
            {
                let entity = fields.iter().find_map(|(name, value)| match value {
                    EchoedRequestField::List(parts) if *name == "entity" => Some(parts),
                    _ => None,
                });
                for part in entity.into_iter().flatten() {
                    list.push(&mut |item| match item {
                        FieldValueMut::Struct(item) => self.copy_names(item, part) == Some(true),
                        _ => false,
                    });
                }
            }

            let Some(identifier) = identifier_kind(field.name) else { return };
            // A bare value, unlike a struct, identifies only one field, so it is copied at most once.
            let may_copy = matches!(echoed, EchoedRequestField::Struct(_)) || has_copied != Some(true);
            let is_copied = may_copy && copy(echoed, identifier, &mut field.value);
            has_copied = Some(is_copied || has_copied == Some(true));
        });
        has_copied
    }

    /// Appends an error item to `list` for each item of the lists in `echoed`. Returns whether any was appended.
    fn fill_list(&self, list: &mut dyn MessageArray, echoed: &EchoedRequestField) -> bool {
        let EchoedRequestField::Struct(fields) = echoed else { return false };
        let lists = fields
            .iter()
            .filter_map(|(_, value)| if let EchoedRequestField::List(items) = value { Some(items) } else { None });

        let mut has_items = false;
        for item in lists.flatten() {
            let refusal = ErrorResponseParams { prefers_item_errors: false, ..*self };
            let is_filled = list.push(&mut |value| match value {
                FieldValueMut::Struct(fields) => refusal.fill_item(fields, item),
                _ => false,
            });
            // The response may omit a nesting level of the request, such as the log directories in AlterReplicaLogDirs.
            has_items |= is_filled || self.fill_list(list, item);
        }
        has_items
    }
}

/// Copies the request identifier of kind `wanted` into the response field `to`. Returns whether one with a matching
/// type was found.
fn copy(echoed: &EchoedRequestField, wanted: &str, to: &mut FieldValueMut<'_>) -> bool {
    match (echoed, to) {
        (EchoedRequestField::Struct(fields), to) => {
            let matching_field = fields.iter().find(|(name, _)| identifier_kind(name) == Some(wanted));
            matching_field
                .is_some_and(|(_, value)| !matches!(value, EchoedRequestField::Struct(_)) && copy(value, wanted, to))
        }
        (EchoedRequestField::Text(text), FieldValueMut::Text(to)) => {
            **to = text.clone();
            true
        }
        (EchoedRequestField::Text(text), FieldValueMut::NullableText(to)) => {
            **to = Some(text.clone());
            true
        }
        (EchoedRequestField::Id(id), FieldValueMut::Id(to)) => {
            **to = *id;
            true
        }
        (EchoedRequestField::Int(int), FieldValueMut::I8(to)) => i8::try_from(*int).map(|int| **to = int).is_ok(),
        (EchoedRequestField::Int(int), FieldValueMut::I32(to)) => i32::try_from(*int).map(|int| **to = int).is_ok(),
        (EchoedRequestField::Int(int), FieldValueMut::I64(to)) => {
            **to = *int;
            true
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::any::Any;

    use super::*;
    use crate::messages::{
        alter_replica_log_dirs::*, create_topics::*, delete_topics::*, describe_groups::*, fetch::*, metadata::*,
        offset_fetch::*,
    };

    const CODE: ErrorCode = ErrorCode::REQUEST_TIMED_OUT;

    fn topic() -> TopicNameAndId {
        TopicNameAndId { name: "terns".into(), id: Some(Uuid::random()) }
    }

    #[test]
    fn error_response_echoes_each_requested_item() {
        let mut request = DescribeGroupsRequest { groups: vec!["a".into(), "b".into()], ..Default::default() };
        let groups = refuse(&mut request, 6, CODE).unwrap().groups;
        let groups: Vec<_> = groups.iter().map(|group| (group.group_id.as_str(), group.error_code)).collect();
        assert_eq!(groups, [("a", CODE), ("b", CODE)]);

        let topics = vec![AlterReplicaLogDirTopic { name: "t".into(), partitions: vec![3, 4] }];
        let dirs = vec![AlterReplicaLogDir { path: "/data".into(), topics }];
        let topics = refuse(&mut AlterReplicaLogDirsRequest { dirs }, 2, CODE).unwrap().results;
        let partitions: Vec<_> =
            topics[0].partitions.iter().map(|result| (result.partition_index, result.error_code)).collect();
        assert_eq!((topics.len(), topics[0].topic_name.as_str()), (1, "t"));
        assert_eq!(partitions, [(3, CODE), (4, CODE)]);
    }

    #[test]
    fn fetch_error_is_per_partition_with_top_level_fallback() {
        let partitions = vec![FetchPartition { partition: 7, ..Default::default() }];
        let topics = vec![FetchTopic { topic: "t".into(), partitions, ..Default::default() }];
        let response = refuse(&mut FetchRequest { topics, ..Default::default() }, 12, CODE).unwrap();
        let partition = &response.responses[0].partitions[0];
        assert_eq!((response.error_code, partition.error_code), (ErrorCode::NONE, CODE));
        assert_eq!((partition.partition_index, partition.high_watermark), (7, -1));
        assert_eq!(refuse(&mut FetchRequest::default(), 12, CODE).unwrap().error_code, CODE);
        assert_eq!(refuse(&mut FetchRequest::default(), 6, CODE), None, "there is no field for it");
    }

    #[test]
    fn split_selects_topic_by_name_or_id() {
        let topic = topic();
        let count = |request: &dyn AnyMessage| {
            let request = (request as &dyn Any).downcast_ref::<DeleteTopicsRequest>().unwrap();
            request.topics.len() + request.topic_names.len()
        };
        for version in ApiKey::DeleteTopics.spec().served.iter() {
            let by = |name: Option<&str>, topic_id: Uuid| DeleteTopicState { name: name.map(Str::from), topic_id };
            let request = match version {
                6.. => DeleteTopicsRequest {
                    topics: vec![
                        by(Some("gulls"), Uuid::ZERO),
                        by(Some("terns"), Uuid::ZERO),
                        by(None, topic.id.unwrap()),
                    ],
                    ..Default::default()
                },
                _ => DeleteTopicsRequest { topic_names: vec!["gulls".into(), "terns".into()], ..Default::default() },
            };
            let (part, rest) = split(&request, version, &topic).unwrap();
            let rest = rest.unwrap();
            assert_eq!((count(&*part), count(&*rest)), (if version >= 6 { 2 } else { 1 }, 1), "version {version}");
            assert!(split(&*rest, version, &topic).is_none(), "the rest no longer contains the topic");
            assert!(split(&*part, version, &topic).unwrap().1.is_none(), "nothing is left of it");
        }
    }

    #[test]
    fn merge_appends_items_of_second_response() {
        let response = |name: &str, error_code| {
            let topics = vec![CreatableTopicResult { name: name.into(), error_code, ..Default::default() }];
            CreateTopicsResponse { topics, ..Default::default() }
        };
        let mut merged = response("gulls", ErrorCode::NONE);
        merge(&mut merged, 7, &mut response("terns", CODE));
        let topics: Vec<_> = merged.topics.iter().map(|topic| (topic.name.as_str(), topic.error_code)).collect();
        assert_eq!(topics, [("gulls", ErrorCode::NONE), ("terns", CODE)]);
    }

    #[test]
    fn refuse_topics_replaces_only_matching_topics() {
        let response = |names: &[&str]| {
            let partitions = vec![MetadataResponsePartition::default()];
            let topics = names.iter().map(|name| MetadataResponseTopic {
                name: Some((*name).into()),
                partitions: partitions.clone(),
                ..Default::default()
            });
            MetadataResponse { topics: topics.collect(), ..Default::default() }
        };
        let codes = |response: &MetadataResponse| -> Vec<_> {
            response.topics.iter().map(|topic| (topic.error_code, topic.partitions.len())).collect()
        };
        let mut both = response(&["gulls", "terns"]);
        let mut other = response(&["gulls"]);
        assert!(refuse_topics(&mut both, 12, Some(&topic()), CODE));
        assert_eq!(codes(&both), [(ErrorCode::NONE, 1), (CODE, 0)]);
        assert!(!refuse_topics(&mut other, 12, Some(&topic()), CODE));
        assert_eq!(other, response(&["gulls"]));
        assert!(refuse_topics(&mut both, 12, None, CODE));
        assert_eq!(codes(&both), [(CODE, 0); 2]);

        let partitions = vec![OffsetFetchResponsePartitions { committed_offset: 5, ..Default::default() }];
        let topics = vec![OffsetFetchResponseTopics { name: "terns".into(), partitions, ..Default::default() }];
        let groups = vec![OffsetFetchResponseGroup { topics, ..Default::default() }];
        let mut offsets = OffsetFetchResponse { groups, ..Default::default() };
        assert!(refuse_topics(&mut offsets, 9, Some(&topic()), CODE));
        let partition = &offsets.groups[0].topics[0].partitions[0];
        assert_eq!((partition.error_code, partition.committed_offset), (CODE, -1));
    }

    #[test]
    fn has_topic_errors_detects_per_topic_error_fields() {
        assert!(has_topic_errors(ApiKey::CreateTopics) && has_topic_errors(ApiKey::DeleteTopics));
        // The newest versions of these APIs identify topics only by ID.
        assert!(has_topic_errors(ApiKey::Produce) && has_topic_errors(ApiKey::OffsetCommit));
        // These APIs report errors per group or for the whole request.
        assert!(!has_topic_errors(ApiKey::DescribeGroups) && !has_topic_errors(ApiKey::AlterReplicaLogDirs));
    }
}
