//! Rules that involve several keys, each with its error message.

use std::collections::HashMap;
use std::net::IpAddr;
use std::path::Path;

use super::error::{ConfigError, ConfigRuleError};
use super::key::ConfigScope;
use super::listener::{ListenerRole, SecurityProtocol};
use super::value::{Value, split_list};
use super::values::{ConfigLayer, ConfigValues};
use super::{broker, bucket, client, client_metrics, group, listener, mirror, security, tiered, topic};

/// The error message for using tables in a build without the `iceberg` feature.
pub const WITHOUT_ICEBERG: &str =
    "this program was built without Iceberg tables: reinstall it without --no-default-features";

/// Checks the rules for the scope of the configuration.
pub(super) fn check(values: &ConfigValues) -> Result<(), ConfigError> {
    let violation = match values.owner().scope {
        ConfigScope::Topic => topic_rules(values),
        ConfigScope::Group => values.base().and_then(|broker| group::rules(values, broker)),
        ConfigScope::ClientMetrics => client_metrics::patterns(values).err().map(String::from),
        ConfigScope::Broker => broker_rules(values),
        ConfigScope::Producer => producer_rules(values),
        ConfigScope::Consumer => consumer_rules(values),
        ConfigScope::Client | ConfigScope::Admin => None,
    };
    match violation {
        None => Ok(()),
        Some(message) => Err(ConfigError::Conflict { owner: values.owner().clone(), message }),
    }
}

/// Returns Kafka's default for one timer of the broker's session, if it is unset and the other is customized. A value
/// that was chosen for Kafka's timers could otherwise make the session shorter than the heartbeat interval.
pub(super) fn session_timer_defaults(values: &ConfigValues) -> ConfigLayer {
    let interval = broker::BROKER_HEARTBEAT_INTERVAL_MS;
    let timeout = broker::BROKER_SESSION_TIMEOUT_MS;
    if values.is_customized(interval) && !values.is_set(timeout) {
        ConfigLayer::from([(timeout.name(), Value::Long(9_000))])
    } else if values.is_customized(timeout) && !values.is_set(interval) {
        ConfigLayer::from([(interval.name(), Value::Long(2_000))])
    } else {
        ConfigLayer::new()
    }
}

/// Returns the error message for the first cross-key rule that a topic's configuration violates.
fn topic_rules(values: &ConfigValues) -> Option<String> {
    let mode = values.get(topic::ICEBERG_MODE);
    if mode != "disabled" && !cfg!(feature = "iceberg") {
        return Some(format!("iceberg.mode is {mode}, but {WITHOUT_ICEBERG}"));
    }
    if mode != "disabled" && values.base().is_some_and(|broker| broker.get(broker::OBJECT_STORE_URL).is_none()) {
        return Some(format!(
            "iceberg.mode is {mode}, but the cluster has no storage location for tables: set object.store.url on \
             each node"
        ));
    }

    let min_lag = values.get(topic::MIN_COMPACTION_LAG_MS);
    let max_lag = values.get(topic::MAX_COMPACTION_LAG_MS);
    if min_lag > max_lag {
        return Some(format!(
            "min.compaction.lag.ms is {min_lag} and max.compaction.lag.ms is {max_lag}: the first must not be larger"
        ));
    }

    mirror::rules(values)
        .or_else(|| if values.get(topic::REMOTE_STORAGE_ENABLE) { tiered::rules(values) } else { None })
}

/// Returns the error message for the first cross-key rule that a broker's configuration violates.
fn broker_rules(values: &ConfigValues) -> Option<String> {
    let id = values.get(broker::NODE_ID);
    let broker_id = values.get(broker::BROKER_ID);
    // `broker.id` is the older name of `node.id`, and -1 means that it is not set.
    if broker_id != -1 && values.is_set(broker::NODE_ID) && broker_id != id {
        return Some(format!("node.id is {id} and broker.id is {broker_id}: make them equal, or remove broker.id"));
    }
    if let Some(message) = quorum_rules(values) {
        return Some(message);
    }

    let min = values.get(broker::GROUP_MIN_SESSION_TIMEOUT_MS);
    let max = values.get(broker::GROUP_MAX_SESSION_TIMEOUT_MS);
    if min > max {
        return Some(format!(
            "group.min.session.timeout.ms is {min} and group.max.session.timeout.ms is {max}: the first must not be larger"
        ));
    }

    let min = values.get(broker::LOG_CLEANER_MIN_COMPACTION_LAG_MS);
    let max = values.get(broker::LOG_CLEANER_MAX_COMPACTION_LAG_MS);
    if min > max {
        return Some(format!(
            "log.cleaner.min.compaction.lag.ms is {min} and log.cleaner.max.compaction.lag.ms is {max}: the first must \
             not be larger"
        ));
    }

    let queued_limit = values.get(broker::QUEUED_MAX_REQUEST_BYTES);
    let request_limit = values.get(broker::SOCKET_REQUEST_MAX_BYTES);
    if queued_limit > 0 && queued_limit < request_limit {
        return Some(format!(
            "queued.max.request.bytes is {queued_limit} and socket.request.max.bytes is {request_limit}: the first must not be smaller"
        ));
    }

    let dirs = data_dirs(values);
    if let Some(error) = dirs.iter().find_map(|dir| check_data_dir("log.dirs", Path::new(dir)).err()) {
        return Some(error.0);
    }
    if dirs.len() != 1 {
        let dirs = dirs.join(",");
        return Some(format!("log.dirs is {dirs}: it must be one directory, because several are not supported yet"));
    }

    if values.get(broker::REMOTE_LOG_STORAGE_SYSTEM_ENABLE) && values.get(broker::OBJECT_STORE_URL).is_none() {
        return Some(
            "remote.log.storage.system.enable is true: set object.store.url to the storage location for remote \
             segments"
                .into(),
        );
    }

    let invalid_limit = connections_by_address(values).err().map(String::from);
    invalid_limit.or_else(|| listener::check(values)).or_else(|| bucket::rules(values))
}

/// Returns the per-address connection limits (`max.connections.per.ip.overrides`).
///
/// # Errors
/// Returns a message if the value is not a list of `address:limit` pairs.
pub fn connections_by_address(values: &ConfigValues) -> Result<HashMap<IpAddr, usize>, ConfigRuleError> {
    let text = values.get(broker::MAX_CONNECTIONS_PER_IP_OVERRIDES);

    let mut limits = HashMap::new();
    for entry in split_list(&text) {
        let Some((address, limit)) = parse_address_limit(&entry) else {
            let expected = "it must be an address and its connection limit, as in 192.0.2.1:100";
            return Err(ConfigRuleError(format!("max.connections.per.ip.overrides has {entry:?}: {expected}")));
        };
        limits.insert(address, limit);
    }
    Ok(limits)
}

fn parse_address_limit(entry: &str) -> Option<(IpAddr, usize)> {
    let (address, limit) = entry.rsplit_once(':')?;
    let address = address.trim().trim_start_matches('[').trim_end_matches(']');
    Some((address.parse::<IpAddr>().ok()?.to_canonical(), limit.trim().parse().ok()?))
}

/// Checks that `process.roles` is consistent with the controller quorum settings and the listeners.
fn quorum_rules(values: &ConfigValues) -> Option<String> {
    let roles = values.get(broker::PROCESS_ROLES);
    let has_role = |role: &str| roles.iter().any(|known| known == role);
    let roles_text = roles.join(",");
    let voters = match listener::voters(values) {
        Ok(voters) => voters,
        Err(error) => return Some(error.0),
    };
    let id = node_id(values);
    let is_voter = voters.iter().any(|voter| voter.id == id);
    let servers = match listener::bootstrap_servers(values) {
        Ok(servers) => servers,
        Err(error) => return Some(error.0),
    };

    if voters.is_empty() && servers.is_empty() && !has_role("controller") {
        let requirement = "without the controller role, the node needs the controller addresses in \
             controller.quorum.bootstrap.servers";
        return Some(format!("process.roles is {roles_text}: {requirement}"));
    }
    if values.get(broker::CONTROLLER_QUORUM_AUTO_JOIN_ENABLE) && !has_role("controller") {
        return Some(format!(
            "controller.quorum.auto.join.enable is true and process.roles is {roles_text}: only a controller can be \
             a voter"
        ));
    }
    if !voters.is_empty() && is_voter != has_role("controller") {
        let (is, requirement) = if is_voter { ("is", "include controller") } else { ("is not", "be broker") };
        return Some(format!(
            "node.id {id} {is} among controller.quorum.voters and process.roles is {roles_text}: it must {requirement}"
        ));
    }

    let is_single_node = has_role("broker") && voters.iter().all(|voter| voter.id == id) && servers.is_empty();
    if !is_single_node
        && has_role("controller")
        && listener::bound(values, ListenerRole::Controller).is_ok_and(|listeners| listeners.is_empty())
    {
        return Some(
            "a multi-node cluster requires a controller listener: add one to listeners and name it in \
             controller.listener.names"
                .to_owned(),
        );
    }
    None
}

/// Returns the data directories: `log.dirs`, or `log.dir` if that is not set. A validated configuration has exactly
/// one.
pub fn data_dirs(values: &ConfigValues) -> Vec<String> {
    let dirs = values.get(broker::LOG_DIRS).unwrap_or_else(|| values.get(broker::LOG_DIR));
    dirs.iter().map(|dir| dir.replace(ESCAPED_COMMA, ",")).collect()
}

/// The placeholder for a comma within a `log.dirs` entry. No path can contain this character.
const ESCAPED_COMMA: &str = "\0";

/// Returns a path as a single entry of `log.dirs`, even if it contains commas.
pub fn escape_data_dir(path: &str) -> String {
    path.replace(',', ESCAPED_COMMA)
}

/// Checks that `path` is not a URL, which would create a local directory such as `s3:`. `name` is the argument to name
/// in the error.
///
/// # Errors
/// The message includes only the URL's scheme, because the rest may contain a secret.
pub fn check_local_dir(name: &str, path: &Path) -> Result<(), ConfigRuleError> {
    match scheme(&path.to_string_lossy()) {
        None => Ok(()),
        Some(scheme) => {
            Err(ConfigRuleError(format!("{name} is a URL ({scheme}://...): it must be a path on this machine")))
        }
    }
}

/// Like [`check_local_dir`], but for a broker's data directory, which may also be an object store URL.
///
/// # Errors
/// The message includes only the URL's scheme.
pub fn check_data_dir(name: &str, path: &Path) -> Result<(), ConfigRuleError> {
    let text = path.to_string_lossy();
    if bucket::is_url(&text) {
        return Ok(());
    }

    match scheme(&text) {
        None => Ok(()),
        Some(scheme) if text.contains("://") => Err(ConfigRuleError(format!(
            "{name} is a URL ({scheme}://...): it must be a path on this machine, or begin with s3://, gs://, az:// or file:///"
        ))),
        // Python's path objects collapse the two slashes of a URL into one.
        Some(scheme) => Err(ConfigRuleError(format!(
            "{name} is a URL ({scheme}://...) with a missing slash: pass it as a string, not a path object"
        ))),
    }
}

/// Returns the scheme of a URL; `None` for a path.
fn scheme(text: &str) -> Option<&str> {
    // Python's `pathlib` collapses the two slashes into one. A single letter is a Windows drive.
    let is_scheme = |word: &str| word.len() > 1 && word.chars().all(|letter| letter.is_ascii_alphanumeric());
    let shortened = text.split_once(":/").filter(|(word, _)| is_scheme(word));
    text.split_once("://").or(shortened).map(|(scheme, _)| scheme)
}

/// Validates a `cordoned.log.dirs` value against the data directories in `values`. Only the broker itself can do this,
/// because other nodes do not know its data directories.
///
/// # Errors
/// Returns a message that quotes the invalid value.
pub fn check_cordoned(cordoned: &str, values: &ConfigValues) -> Result<(), ConfigRuleError> {
    let named = split_list(cordoned);
    let dirs = data_dirs(values);
    // Also match by suffix: an embedded cluster has resolved the relative path that the user passed.
    let is_data_dir =
        |name: &String| dirs.iter().any(|dir| dir == name || Path::new(dir).ends_with(name.trim_start_matches("./")));
    if named == ["*"] || named.iter().all(is_data_dir) {
        return Ok(());
    }
    Err(ConfigRuleError(format!(
        "cordoned.log.dirs is {cordoned}: it must be empty, * or the broker's data dir {}",
        dirs.join(",")
    )))
}

/// Copies the node id between `node.id` and `broker.id`, as Kafka does. If both are set, neither is changed.
pub(super) fn sync_node_id_keys(layer: &mut ConfigLayer) {
    let id = broker::NODE_ID.def();
    let old_id = broker::BROKER_ID.def();
    match (layer.get(id.name).cloned(), layer.get(old_id.name).cloned()) {
        (Some(_), Some(_)) => {}
        (None, Some(given)) if given != old_id.default_value() => drop(layer.insert(id.name, given)),
        (given, _) => drop(layer.insert(old_id.name, given.unwrap_or_else(|| id.default_value()))),
    }
}

/// Returns the broker's id.
pub fn node_id(values: &ConfigValues) -> i32 {
    values.get(broker::NODE_ID)
}

/// Returns whether a producer is idempotent: the configured value, or if it is not set, true unless another key rules
/// it out (as in Kafka).
pub fn idempotence(values: &ConfigValues) -> bool {
    values.get(client::producer::ENABLE_IDEMPOTENCE)
        && (values.is_set(client::producer::ENABLE_IDEMPOTENCE) || idempotence_conflict(values).is_none())
}

/// Returns how long after `send` a record expires, in milliseconds: the configured value, or if it is not set, at least
/// the time of one attempt.
pub fn delivery_timeout_ms(values: &ConfigValues) -> i64 {
    let one_attempt = values.get(client::producer::LINGER_MS).saturating_add(values.get(client::REQUEST_TIMEOUT_MS));
    let timeout = values.get(client::producer::DELIVERY_TIMEOUT_MS);
    if values.is_set(client::producer::DELIVERY_TIMEOUT_MS) { timeout } else { timeout.max(one_attempt) }
}

fn idempotence_conflict(values: &ConfigValues) -> Option<String> {
    let acks = values.get(client::producer::ACKS);
    if acks != "all" && acks != "-1" {
        return Some(format!("acks is {acks} (it must be all)"));
    }
    if values.get(client::producer::RETRIES) == 0 {
        return Some("retries is 0 (it must be at least 1)".to_owned());
    }
    let in_flight = values.get(client::producer::MAX_IN_FLIGHT_REQUESTS_PER_CONNECTION);
    (in_flight > 5).then(|| format!("max.in.flight.requests.per.connection is {in_flight} (it must be at most 5)"))
}

/// Returns the error message for the first cross-key rule that a producer's configuration violates.
fn producer_rules(values: &ConfigValues) -> Option<String> {
    if values.is_set(client::producer::ENABLE_IDEMPOTENCE)
        && values.get(client::producer::ENABLE_IDEMPOTENCE)
        && let Some(conflict) = idempotence_conflict(values)
    {
        return Some(format!("enable.idempotence is true and {conflict}"));
    }
    if values.get(client::producer::TRANSACTIONAL_ID).is_some() && !idempotence(values) {
        let conflict = idempotence_conflict(values).unwrap_or_else(|| "enable.idempotence is false".to_owned());
        return Some(format!("transactional.id is set and {conflict}: transactions need an idempotent producer"));
    }

    // Kafka disables idempotence implicitly because of acks and retries, but not because of too many requests in
    // flight.
    if !values.is_set(client::producer::ENABLE_IDEMPOTENCE)
        && matches!(values.get(client::producer::ACKS).as_str(), "all" | "-1")
        && values.get(client::producer::RETRIES) != 0
        && let Some(conflict) = idempotence_conflict(values)
    {
        return Some(format!("enable.idempotence is true by default and {conflict}"));
    }

    let timeout = delivery_timeout_ms(values);
    let linger = values.get(client::producer::LINGER_MS);
    let request = values.get(client::REQUEST_TIMEOUT_MS);
    (timeout < linger.saturating_add(request)).then(|| {
        format!(
            "delivery.timeout.ms is {timeout}: it must be at least linger.ms ({linger}) plus request.timeout.ms ({request})"
        )
    })
}

/// Returns a notice if a client has SASL or TLS settings that its security protocol does not use.
pub(super) fn unused_security(values: &ConfigValues) -> Option<String> {
    let protocol = SecurityProtocol::named(&values.get(client::SECURITY_PROTOCOL))?;
    let has_login = values.is_set(security::SASL_USERNAME) || values.is_set(security::SASL_JAAS_CONFIG);
    if has_login && !protocol.has_login() {
        let expected = if protocol.has_tls() { "SASL_SSL" } else { "SASL_SSL or SASL_PLAINTEXT" };
        return Some(format!(
            "the client will not authenticate: security.protocol is {protocol} but must be {expected}"
        ));
    }

    let has_tls =
        [security::SSL_TRUSTSTORE_LOCATION, security::SSL_KEYSTORE_LOCATION].iter().any(|key| values.is_set(*key));
    (has_tls && !protocol.has_tls()).then(|| {
        let expected = if protocol.has_login() { "SASL_SSL" } else { "SSL" };
        format!("connections are not encrypted: security.protocol is {protocol} but must be {expected} for TLS")
    })
}

fn consumer_rules(values: &ConfigValues) -> Option<String> {
    let heartbeat = values.get(client::consumer::HEARTBEAT_INTERVAL_MS);
    let session = values.get(client::consumer::SESSION_TIMEOUT_MS);
    (heartbeat >= session).then(|| {
        format!("heartbeat.interval.ms is {heartbeat} and session.timeout.ms is {session}: the first must be smaller")
    })
}
