//! `/api/topics/{name}/configs`: GET lists a topic's configs, and POST changes one config.

use std::sync::Arc;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::HeaderMap;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use strandline_admin::configs::{ConfigChange, ConfigResource};

use super::Console;
use super::answer::{Problem, check_change};

/// Kafka's config source code for a topic-level override.
const SET_FOR_TOPIC: i8 = 1;

#[derive(Debug, Serialize)]
pub(super) struct ConfigRow {
    name: String,
    /// `None` if the value is null or sensitive.
    value: Option<String>,
    /// Whether the topic overrides this config. Otherwise the value is a default.
    is_own: bool,
    is_read_only: bool,
    documentation: Option<String>,
}

/// Handles `GET /api/topics/{name}/configs`.
pub(super) async fn get(
    State(console): State<Arc<Console>>,
    Path(name): Path<String>,
) -> Result<Json<Vec<ConfigRow>>, Problem> {
    let include_documentation = true;
    let resources = [ConfigResource::Topic(name.clone())];
    let described = console
        .with_timeout(console.admin().describe_configs_with_documentation(&resources, include_documentation))
        .await?
        .pop();
    let (_, entries) = described.ok_or_else(|| Problem::missing(format!("there is no topic {name:?}")))?;

    let rows = entries?.into_iter().map(|entry| ConfigRow {
        is_own: entry.source == SET_FOR_TOPIC,
        name: entry.name,
        value: entry.value,
        is_read_only: entry.read_only,
        documentation: entry.documentation,
    });
    let mut rows: Vec<ConfigRow> = rows.collect();
    // List the topic's own overrides first.
    rows.sort_by(|left, right| (!left.is_own, &left.name).cmp(&(!right.is_own, &right.name)));
    Ok(Json(rows))
}

/// A request to change one config.
#[derive(Debug, Deserialize)]
pub(super) struct Change {
    name: String,
    /// `None` resets the config to its default.
    value: Option<String>,
}

/// Handles `POST /api/topics/{name}/configs`.
pub(super) async fn post(
    State(console): State<Arc<Console>>,
    Path(name): Path<String>,
    headers: HeaderMap,
    Json(change): Json<Change>,
) -> Result<Json<Value>, Problem> {
    check_change(&console.options, &headers)?;

    let alteration = match change.value {
        Some(value) => ConfigChange::Set(change.name, value),
        None => ConfigChange::Delete(change.name),
    };
    let changes = [(ConfigResource::Topic(name), vec![alteration])];
    for (_, result) in console.with_timeout(console.admin().alter_configs(&changes)).await? {
        result?;
    }
    Ok(Json(json!({})))
}
