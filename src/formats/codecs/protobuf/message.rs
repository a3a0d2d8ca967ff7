//! Chooses which message in a Protobuf file to use for a DataFrame's rows. The first rule that applies wins:
//!
//! | the DataFrame | chosen message |
//! |---|---|
//! | matches a message used by the topic's newest records | that message |
//! | matches a message that is not the type of another message's field | that message |
//! | matches neither, and the topic has records | those records' message, extended with the missing fields |
//! | matches the file's first message | that message |
//! | matches only a field's type | none: it could mean that type, or new fields in another message |
//! | matches no message | a message that is not a field's type, extended with the missing fields |
//!
//! If several messages match, the message with a column for every field wins. If none matches, the message that shares
//! the most columns wins. Any remaining tie is an error.

use std::collections::HashSet;

use strandline_registry::ParsedSchema;
use strandline_registry::client::RegistryClient;
use strandline_registry::framing::SchemaKey;
use strandline_registry::protobuf::names::full;
use strandline_registry::protobuf::{Message, ProtoSchema};

use crate::Error;
use crate::protobuf::evolve::{Columns, message_of};
use crate::protobuf::schema_proposal::RecentSchemas;

/// A message that the rows could be encoded as.
struct Candidate<'a> {
    path: Vec<usize>,
    name: String,
    message: &'a Message,
    fits: bool,
    /// Whether it is the type of another message's field.
    is_field_type: bool,
}

/// Returns the indexes of the message to use for `columns`. `fits` returns whether a message accepts the columns
/// unchanged.
///
/// # Errors
/// Fails if the choice is ambiguous, or if the cluster or the registry is unavailable.
pub(crate) async fn choose<E: From<Error>>(
    schema: &ProtoSchema,
    columns: &Columns<'_>,
    fits: impl Fn(&[usize]) -> bool,
    registry: &RegistryClient,
    subject: &str,
    recent_schemas: RecentSchemas<'_, E>,
) -> Result<Vec<usize>, E> {
    let all = candidates(schema, fits);
    let matching =
        |wanted: &dyn Fn(&Candidate<'_>) -> bool| all.iter().filter(|candidate| wanted(candidate)).collect::<Vec<_>>();
    let fitting = matching(&|candidate| candidate.fits);
    match (&all[..], &fitting[..]) {
        ([] | [_], _) => return Ok(vec![0]),
        (_, [only]) if !only.is_field_type => return Ok(only.path.clone()),
        _ => {}
    }

    let recent_message_names = names_of(registry, subject, recent_schemas.await?).await?;
    // The first rule that matches any message applies. The path `[0]` is the file's first message.
    let rules = [
        matching(&|candidate| candidate.fits && recent_message_names.contains(&candidate.name)),
        matching(&|candidate| candidate.fits && !candidate.is_field_type),
        matching(&|candidate| recent_message_names.contains(&candidate.name)),
        matching(&|candidate| candidate.fits && candidate.path == [0]),
        matching(&|candidate| !candidate.is_field_type || candidate.fits),
        matching(&|candidate| candidate.path == [0]),
    ];
    let found = rules.into_iter().find(|found| !found.is_empty()).unwrap_or_default();

    let names: HashSet<&str> = columns.iter().map(|(name, _)| *name).collect();
    let fitting_count = found.iter().filter(|candidate| candidate.fits).count();
    // If no candidate fits, prefer the one that shares most field names. If all fit, prefer an exact field count.
    let rank = |candidate: &Candidate<'_>| match fitting_count {
        0 => candidate.message.fields.iter().filter(|field| names.contains(field.name.as_str())).count(),
        _ => usize::from(fitting_count == found.len() && candidate.message.fields.len() == names.len()),
    };
    let best = found.iter().map(|candidate| rank(candidate)).max();

    let best_candidates: Vec<_> = found.iter().filter(|candidate| Some(rank(candidate)) == best).collect();
    match best_candidates[..] {
        [only] => Ok(only.path.clone()),
        ref several => {
            let names: Vec<&str> = several.iter().take(10).map(|candidate| candidate.name.as_str()).collect();
            Err(Error::Invalid(format!(
                "the columns could match any of the messages {} of subject {subject}: add a column for each field of \
                 the intended message, or send a first record with a serializer. To name the message, pass its \
                 generated class or a ProtobufSchema as the schema",
                names.join(", ")
            ))
            .into())
        }
    }
}

/// Returns all messages in a file, including nested messages but excluding map entries.
fn candidates(schema: &ProtoSchema, fits: impl Fn(&[usize]) -> bool) -> Vec<Candidate<'_>> {
    let file = schema.file();
    let mut found = Vec::new();
    let mut field_type_names = HashSet::new();
    let mut pending = vec![(Vec::new(), file.package.clone(), &file.messages)];
    while let Some((parent_path, scope, messages)) = pending.pop() {
        for (index, message) in messages.iter().enumerate().filter(|(_, message)| !message.is_map_entry()) {
            let path = [&parent_path[..], &[index]].concat();
            let name = full(&scope, &message.name);
            let types = schema.fields(&name, message).filter_map(|field| message_of(schema, field, &name));
            field_type_names.extend(types.filter(|type_name| *type_name != name));
            pending.push((path.clone(), name.clone(), &message.messages));
            found.push(Candidate { fits: fits(&path), path, name, message, is_field_type: false });
        }
    }

    for candidate in &mut found {
        candidate.is_field_type = field_type_names.contains(candidate.name.as_str());
    }
    found
}

/// Resolves schema IDs and message indexes to full message names.
async fn names_of(
    registry: &RegistryClient,
    subject: &str,
    found: HashSet<(SchemaKey, Vec<usize>)>,
) -> Result<HashSet<String>, Error> {
    let mut names = HashSet::new();
    for (key, path) in found {
        let parsed = match registry.schema_of(&key, subject).await {
            Err(error) if error.is_schema_error() => continue,
            schema => schema?.parsed,
        };
        if let ParsedSchema::Protobuf(schema) = &*parsed {
            names.extend(schema.message_at(&path).map(|(name, _)| name));
        }
    }
    Ok(names)
}
