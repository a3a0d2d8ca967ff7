//! `/api/subjects` and `/api/subject`: schema registry subjects, their versions, and the diffs between versions.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use similar::{ChangeTag, TextDiff};
use strandline_registry::client::{RegistryError, VersionDefinition};
use strandline_registry::{Definition, SchemaType};

use super::answer::{Page, Params, Problem, Rows};
use super::{Console, REQUEST_TIMEOUT};

/// The maximum number of schema lines to show.
const MAX_LINES: usize = 5_000;
/// After this time, the diff of two large schemas is completed without being minimal.
const DIFF_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Deserialize)]
pub(super) struct Selection {
    /// A case-insensitive substring of the subject name.
    search: Option<String>,
    name: Option<String>,
    /// Defaults to the latest version.
    version: Option<i64>,
}

/// A version of a subject.
#[derive(Debug, Serialize)]
pub(super) struct Version {
    /// The numbers of all versions.
    versions: Vec<i64>,
    version: i64,
    /// The previous version, which the diff is against.
    before: Option<i64>,
    id: i32,
    format: String,
    references: Vec<Value>,
    /// The diff. Each line is marked `+` if added, `-` if removed, or with a space if unchanged.
    lines: Vec<(char, String)>,
    is_cut: bool,
}

impl Console {
    /// Awaits a request to the registry, with a timeout of [`REQUEST_TIMEOUT`].
    async fn with_registry_timeout<T>(
        &self,
        request: impl Future<Output = Result<T, RegistryError>>,
    ) -> Result<T, Problem> {
        match self.within(REQUEST_TIMEOUT, request).await {
            Some(Ok(response)) => Ok(response),
            Some(Err(error)) if error.is_missing() => Err(Problem::missing(error.to_string())),
            Some(Err(error)) => Err(Problem::failed(error.to_string())),
            None => Err(Problem::failed(format!("the schema registry did not respond within {REQUEST_TIMEOUT:?}"))),
        }
    }
}

/// Handles `GET /api/subjects`. Returns null if the console has no registry.
pub(super) async fn list(
    State(console): State<Arc<Console>>,
    Params(wanted): Params<Selection>,
    Params(page): Params<Page>,
) -> Result<Json<Option<Rows<String>>>, Problem> {
    let Some(registry) = &console.options.registry else { return Ok(Json(None)) };
    let mut names = console.with_registry_timeout(registry.subjects()).await?;
    let search = wanted.search.unwrap_or_default();
    let search = search.to_lowercase();
    names.retain(|name| name.to_lowercase().contains(&search));
    names.sort_unstable();
    Ok(Json(Some(Rows { total: names.len(), rows: page.slice(names) })))
}

/// Handles `GET /api/subject`.
pub(super) async fn get(
    State(console): State<Arc<Console>>,
    Params(selection): Params<Selection>,
) -> Result<Json<Version>, Problem> {
    let registry =
        console.options.registry.as_ref().ok_or_else(|| Problem::missing("the console has no schema registry"))?;
    let name = selection.name.ok_or_else(|| Problem::invalid("name is missing: specify a subject name"))?;

    let versions = console.with_registry_timeout(registry.version_numbers(&name)).await?;
    let version = selection.version.or(versions.last().copied());
    let version = version.ok_or_else(|| Problem::missing(format!("there is no subject {name}")))?;
    let VersionDefinition { id, definition: schema } =
        console.with_registry_timeout(registry.version(&name, version)).await?;

    let before = versions.iter().copied().rfind(|number| *number < version);
    let new = pretty_print(&schema);
    // The first version is compared with itself, so that no line is marked as changed.
    let old = match before {
        Some(before) => pretty_print(&console.with_registry_timeout(registry.version(&name, before)).await?.definition),
        None => new.clone(),
    };

    let mut lines = differences(&old.lines().collect::<Vec<_>>(), &new.lines().collect::<Vec<_>>());
    let is_cut = lines.len() > MAX_LINES;
    lines.truncate(MAX_LINES);

    let references = schema.references.iter().map(|reference| reference.to_json()).collect();
    Ok(Json(Version { versions, version, before, id, format: schema.kind.to_string(), references, lines, is_cut }))
}

/// Pretty-prints a JSON-based schema. Other schemas are returned unchanged.
fn pretty_print(schema: &Definition) -> String {
    if schema.kind == SchemaType::Protobuf {
        return schema.text.clone();
    }
    let json = serde_json::from_str::<Value>(&schema.text).ok();
    json.map_or_else(|| schema.text.clone(), |json| format!("{json:#}"))
}

/// Returns a line diff between two texts.
fn differences(old: &[&str], new: &[&str]) -> Vec<(char, String)> {
    let diff = TextDiff::configure().timeout(DIFF_TIMEOUT).diff_slices(old, new);
    let mark = |tag| match tag {
        ChangeTag::Equal => ' ',
        ChangeTag::Delete => '-',
        ChangeTag::Insert => '+',
    };
    diff.iter_all_changes().map(|change| (mark(change.tag()), change.value().to_owned())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diff_marks_only_added_and_removed_lines() {
        let lines = differences(&["a", "b", "c", "d", "e"], &["a", "x", "c", "e", "f"]);
        assert_eq!(lines.iter().map(|(mark, line)| format!("{mark}{line}")).collect::<String>(), " a-b+x c-d e+f");
    }
}
