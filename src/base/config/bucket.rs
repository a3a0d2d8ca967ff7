//! Configuration of a data directory in an object store: URL detection, default overrides and validation.

use super::value::Value;
use super::values::{ConfigLayer, ConfigValues};
use super::{broker, listener, rules, share};

/// The supported object store URL schemes.
const SCHEMES: [&str; 8] = ["s3", "s3a", "gs", "az", "azure", "abfs", "abfss", "file"];
/// The default segment size. It is small because a segment is loaded in full.
const SEGMENT_BYTES: i64 = 16 << 20;

/// Returns whether `data_dir` is an object store URL.
pub fn is_url(data_dir: &str) -> bool {
    data_dir.split_once("://").is_some_and(|(scheme, _)| SCHEMES.contains(&scheme))
}

/// Returns the data directory's URL without a trailing slash, or `None` for a local directory.
pub fn url(values: &ConfigValues) -> Option<String> {
    let data_dir = rules::data_dirs(values).into_iter().next().filter(|data_dir| is_url(data_dir))?;
    Some(data_dir.trim_end_matches('/').to_owned())
}

/// Returns the default overrides for a data directory at `url`.
pub(super) fn defaults(url: &str) -> ConfigLayer {
    let sizes = [
        broker::LOG_SEGMENT_BYTES.name(),
        broker::OFFSETS_TOPIC_SEGMENT_BYTES.name(),
        broker::TRANSACTION_STATE_LOG_SEGMENT_BYTES.name(),
        share::STATE_TOPIC_SEGMENT_BYTES.name(),
    ];
    let mut layer: ConfigLayer = sizes.into_iter().map(|name| (name, Value::Long(SEGMENT_BYTES))).collect();
    layer.insert(broker::OBJECT_STORE_URL.name(), Value::Text(format!("{url}/store")));
    layer
}

/// Returns the error message for a multi-node cluster whose data directory is at `url`.
pub fn only_one_broker(url: &str) -> String {
    format!("{url} is in an object store, so its cluster has only one broker: several need a folder each")
}

/// Checks that a broker whose data directory is in an object store is the only node of its cluster.
pub(super) fn rules(values: &ConfigValues) -> Option<String> {
    let url = url(values)?;
    let has_voters = listener::voters(values).ok()?.iter().any(|voter| voter.id != rules::node_id(values));
    let has_servers = !listener::bootstrap_servers(values).ok()?.is_empty();
    let has_others = has_voters || has_servers && listener::names_itself_alone(values).ok()?.is_none();
    (has_others || !listener::has_role(values, "broker")).then(|| only_one_broker(&url))
}
