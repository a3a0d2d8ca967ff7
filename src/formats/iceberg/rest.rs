//! Builds the Iceberg REST requests that keep an external catalog's copy of a table in sync.
//!
//! The copy has the same files, columns and snapshots. Each update asserts the copy's current snapshot, so only one of
//! several concurrent writers succeeds.

use serde_json::{Value, json};

use super::metadata::{OFFSETS, TableMetadata};
use super::schema::Schema;

/// The external catalog's table is not a copy of the topic's table.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TableConflict(pub String);

impl From<TableConflict> for String {
    fn from(error: TableConflict) -> String {
        error.0
    }
}

/// Returns the request that stages a table. The catalog validates the table, and then waits for the [`create`] commit.
pub fn stage(name: &str, own: &TableMetadata) -> Value {
    json!({
        "name": name,
        "location": own.location,
        "schema": own.schema(),
        "partition-spec": own.spec(),
        "stage-create": true,
        "properties": {"format-version": own.format_version.to_string()},
    })
}

/// Returns the commit that creates an empty table with the UUID assigned at staging. Field IDs are preserved.
/// An ID of -1 refers to the schema, partition spec or sort order that was added last.
pub fn create(local: &TableMetadata, uuid: &str) -> Value {
    json!({
        "requirements": [{"type": "assert-create"}],
        "updates": [
            {"action": "assign-uuid", "uuid": uuid},
            {"action": "upgrade-format-version", "format-version": local.format_version},
            {"action": "add-schema", "schema": local.schema(), "last-column-id": local.last_column_id},
            {"action": "set-current-schema", "schema-id": -1},
            {"action": "add-spec", "spec": local.spec()},
            {"action": "set-default-spec", "spec-id": -1},
            {"action": "add-sort-order", "sort-order": {"order-id": 0, "fields": []}},
            {"action": "set-default-sort-order", "sort-order-id": -1},
            {"action": "set-location", "location": local.location},
            {"action": "set-properties", "updates": local.properties},
        ],
    })
}

/// The owner of the table that the external catalog has under a given name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TableOwner<'a> {
    /// None of the other cases: the table belongs to this topic, or to an unrelated topic or application.
    Other,
    /// An earlier topic with the same name, which was deleted or whose cluster was replaced.
    EarlierTopic,
    /// A topic whose name differs only in characters that the catalog does not support.
    OtherTopic,
    /// A topic with the same name in another cluster, which may still be running. Contains that cluster's directory
    /// name.
    OtherCluster(&'a str),
}

/// The parts of a table's location.
#[derive(PartialEq, Eq)]
struct TableLocation<'a> {
    cluster: &'a str,
    topic: &'a str,
    is_dead_letter: bool,
    topic_id: &'a str,
}

/// Determines who owns `copy`. `replaced` is the directory name of a cluster whose tables count as this cluster's own.
///
/// A table's location ends with `<cluster>/<topic>-<topic id>`, plus `-dlq` for the dead-letter table.
pub fn origin<'a>(local: &TableMetadata, copy: &'a TableMetadata, replaced: Option<&str>) -> TableOwner<'a> {
    /// The length of a topic ID, including the preceding dash.
    const ID: usize = 23;

    fn parse_location(location: &str) -> Option<TableLocation<'_>> {
        let mut segments = location.rsplit('/');
        let directory = segments.next()?;
        let cluster = segments.next()?;
        let name = directory.strip_suffix("-dlq").unwrap_or(directory);
        let (topic, topic_id) = name.split_at_checked(name.len().checked_sub(ID)?)?;
        Some(TableLocation { cluster, topic, is_dead_letter: name != directory, topic_id })
    }

    let Some((local, copy)) = parse_location(&local.location).zip(parse_location(&copy.location)) else {
        return TableOwner::Other;
    };
    let is_same_cluster = copy.cluster == local.cluster || Some(copy.cluster) == replaced;
    let is_same_name = copy.topic == local.topic && copy.is_dead_letter == local.is_dead_letter;
    match (is_same_cluster, is_same_name) {
        // The copy is this very table, so there is no conflict to resolve.
        _ if local == copy => TableOwner::Other,
        (true, true) => TableOwner::EarlierTopic,
        (true, false) => TableOwner::OtherTopic,
        (false, true) => TableOwner::OtherCluster(copy.cluster),
        (false, false) => TableOwner::Other,
    }
}

/// Returns the request that brings `copy` up to date, or `None` if it already is.
///
/// # Errors
/// Fails if `copy` is a different table, or if another application has changed it.
pub fn update(local: &TableMetadata, copy: &TableMetadata) -> Result<Option<Value>, TableConflict> {
    if local.location != copy.location {
        return Err(TableConflict(format!(
            "the external catalog has another table with this name, in {}",
            copy.location
        )));
    }

    // Some catalogs use -1 for "no snapshot".
    let current = copy.current_snapshot_id.filter(|id| *id != -1);
    let is_ours = |id: i64| local.snapshots.iter().any(|snapshot| snapshot.snapshot_id == id);
    // A copy that lags far behind may point to a snapshot that has since expired here, which is not a conflict.
    let predates_local_history =
        local.snapshots.first().is_some_and(|first| first.sequence_number > copy.last_sequence_number);
    if let Some(id) = current.filter(|id| !is_ours(*id) && !predates_local_history) {
        return Err(TableConflict(format!(
            "another program has changed the table there: its snapshot {id} is not one of the topic's"
        )));
    }

    let mut updates = Vec::new();
    let without_id = |schema: Schema| Schema { id: 0, ..schema };
    if without_id(local.schema()) != without_id(copy.schema()) {
        let schema = local.schema();
        updates.push(json!({"action": "add-schema", "schema": schema, "last-column-id": local.last_column_id}));
        updates.push(json!({"action": "set-current-schema", "schema-id": -1}));
    }

    // Catalogs reject snapshots that are older than the table's last update.
    let mut time = copy.last_updated_ms;
    for snapshot in local.snapshots.iter().filter(|snapshot| snapshot.sequence_number > copy.last_sequence_number) {
        time = snapshot.timestamp_ms.max(time + 1);
        let mut entry = json!(snapshot);
        entry["timestamp-ms"] = time.into();
        if let Some(fields) = entry.as_object_mut() {
            // The external catalog assigns its own schema IDs.
            fields.remove("schema-id");
        }
        updates.push(json!({"action": "add-snapshot", "snapshot": entry}));
    }

    if let Some(id) = local.current_snapshot_id.filter(|id| Some(*id) != current) {
        updates.push(json!({"action": "set-snapshot-ref", "ref-name": "main", "type": "branch", "snapshot-id": id}));
    }

    let expired: Vec<i64> =
        copy.snapshots.iter().map(|snapshot| snapshot.snapshot_id).filter(|id| !is_ours(*id)).collect();
    if !expired.is_empty() {
        updates.push(json!({"action": "remove-snapshots", "snapshot-ids": expired}));
    }

    if updates.is_empty() && local.properties.get(OFFSETS) == copy.properties.get(OFFSETS) {
        return Ok(None);
    }
    updates.push(json!({"action": "set-properties", "updates": local.properties}));
    let requirement = json!({"type": "assert-ref-snapshot-id", "ref": "main", "snapshot-id": current});
    Ok(Some(json!({"requirements": [requirement], "updates": updates})))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::{NewSnapshot, Partitioning};
    use crate::schema::{Field, PrimitiveType};

    fn update(own: &TableMetadata, copy: &TableMetadata) -> Result<Option<Value>, String> {
        Ok(super::update(own, copy)?)
    }

    #[test]
    fn origin_identifies_table_owner_from_location() {
        let at = |location: &str| {
            TableMetadata::new([0; 16], location.to_owned(), Schema::default(), 0, Partitioning::Day, 0)
        };
        let id = strandline_common::ids::Uuid::random();
        let other = strandline_common::ids::Uuid::random();
        for (location, expected) in [
            (format!("s3://a/c/o.v1-{id}"), TableOwner::Other),
            (format!("s3://a/c/o.v1-{other}"), TableOwner::EarlierTopic),
            (format!("s3://b/lost/o.v1-{id}"), TableOwner::EarlierTopic),
            (format!("s3://b/c/o.v1-{id}"), TableOwner::Other),
            (format!("s3://a/c/o-v1-{other}"), TableOwner::OtherTopic),
            (format!("s3://a/d/o.v1-{id}"), TableOwner::OtherCluster("d")),
        ] {
            assert_eq!(
                origin(&at(&format!("s3://a/c/o.v1-{id}")), &at(&location), Some("lost")),
                expected,
                "{location}"
            );
        }
    }

    fn add(table: &mut TableMetadata, id: i64) {
        table.begin_version("v", 10);
        let manifest_list = format!("{id}.avro");
        table.add_snapshot(&NewSnapshot { id, manifest_list, operation: "append", added: [1; 3], removed: [0; 3] });
    }

    fn actions(request: &Value) -> Vec<&str> {
        request["updates"].as_array().unwrap().iter().filter_map(|update| update["action"].as_str()).collect()
    }

    #[test]
    fn update_syncs_copy_and_rejects_foreign_changes() {
        let mut own = TableMetadata::new([1; 16], "s3://b/t".to_owned(), Schema::default(), 0, Partitioning::Day, 1);
        let mut copy = own.clone();
        assert_eq!(update(&own, &copy).unwrap(), None);
        add(&mut own, 7);
        add(&mut own, 8);
        copy.last_updated_ms = 50;
        let request = update(&own, &copy).unwrap().unwrap();
        assert_eq!(actions(&request), ["add-snapshot", "add-snapshot", "set-snapshot-ref", "set-properties"]);
        assert_eq!(request["requirements"][0]["snapshot-id"], Value::Null);
        assert_eq!(request["updates"][1]["snapshot"]["timestamp-ms"], 52);
        add(&mut copy, 7);
        own.set_schema(Schema { id: 0, fields: vec![Field::optional(1, "n", PrimitiveType::Long)] }, 1);
        own.expire_snapshots(1);
        let request = update(&own, &copy).unwrap().unwrap();
        let expected = ["add-schema", "set-current-schema", "add-snapshot", "set-snapshot-ref", "remove-snapshots"];
        assert_eq!(actions(&request)[..5], expected);
        let other = TableMetadata { location: "s3://b/other".to_owned(), ..copy.clone() };
        assert!(update(&own, &other).unwrap_err().contains("another table"));
        add(&mut copy, 99);
        add(&mut copy, 98);
        assert!(update(&own, &copy).unwrap_err().contains("another program"));
    }
}
