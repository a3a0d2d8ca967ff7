//! Whether a group belongs to a pipeline, and whether that pipeline runs.
//!
//! A pipeline does not join its group. It has the topic `NAME-state` and the transactional id `NAME`, and while it runs it
//! commits a transaction at least every ten seconds (`HEARTBEAT` in `python/strandline/_jobs/log.py`).

use super::Console;

/// The milliseconds without a transaction after which a pipeline counts as stopped.
const SILENCE: i64 = 30_000;

/// Returns `Running` or `Stopped`; `None` if the group is not that of a pipeline, or the cluster does not answer.
///
/// The metadata of all topics must have been requested before.
pub(super) async fn state(console: &Console, group: &str) -> Option<&'static str> {
    let admin = console.admin();
    if !admin.network().view().topics.contains_key(format!("{group}-state").as_str()) {
        return None;
    }
    let (_, transaction) = console.ask(admin.describe_transactions(&[group.to_owned()])).await.ok()?.pop()?;
    let (started, now) = (transaction.ok()?.started, admin.network().connector().clock.now());
    Some(if started.is_some_and(|started| now.saturating_sub(started) < SILENCE) { "Running" } else { "Stopped" })
}
