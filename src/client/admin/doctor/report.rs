//! The doctor's findings: codes, severities and formatting.

use std::fmt::{self, Display};

/// Maximum number of partitions or brokers that a finding lists by name.
const MAX_EXAMPLES: usize = 3;

/// How severe a finding is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum DiagnosticSeverity {
    /// Clients cannot read or write.
    Problem,
    /// The condition may become a problem, or explains why a client reads less than expected.
    Warning,
    /// The check could not run.
    Unknown,
    /// The check passed.
    Fine,
}

impl DiagnosticSeverity {
    /// Returns `problem`, `warning`, `unknown` or `fine`.
    pub fn name(self) -> &'static str {
        match self {
            DiagnosticSeverity::Problem => "problem",
            DiagnosticSeverity::Warning => "warning",
            DiagnosticSeverity::Unknown => "unknown",
            DiagnosticSeverity::Fine => "fine",
        }
    }
}

macro_rules! codes {
    ($($code:ident $name:literal $meaning:literal)*) => {
        /// Identifies the kind of a finding. The names are stable across releases.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum DiagnosticCode {
            $(#[doc = $meaning] $code,)*
        }

        impl DiagnosticCode {
            /// All codes, in the order of the checks.
            pub const ALL: &'static [DiagnosticCode] = &[$(DiagnosticCode::$code),*];

            /// Returns the code's name, such as `topic-missing`.
            pub fn name(self) -> &'static str {
                match self { $(DiagnosticCode::$code => $name,)* }
            }

            /// Returns the meaning of the code.
            pub fn meaning(self) -> &'static str {
                match self { $(DiagnosticCode::$code => $meaning,)* }
            }
        }
    };
}

codes! {
    BootstrapUnreachable "bootstrap-unreachable" "A bootstrap server cannot be reached."
    TlsFailed "tls-failed" "The TLS handshake failed: check `security.protocol`, the certificate and the trust store."
    LoginFailed "login-failed" "A broker rejected the credentials, or requires authentication."
    AdvertisedUnreachable "advertised-unreachable" "A broker advertises an address that this host cannot reach."
    NoMetadata "no-metadata" "A broker accepts connections but returns no metadata."
    NoController "no-controller" "The metadata quorum has no leader, or too few voters respond to form a majority."
    VoterSilent "voter-silent" "A quorum voter is not replicating the metadata log."
    LinkCut "link-cut" "Two active brokers cannot reach each other, so replicas fall behind."
    TwoVoters "two-voters" "The metadata quorum has only two voters, so it cannot survive the loss of either."
    NodeOutdated "node-outdated" "A node serves stale metadata because it is lagging or cut off from the quorum."
    NodeNotServing "node-not-serving" "A registered broker is unresponsive or fenced, or its disk has stalled."
    DiskFull "disk-full" "A node's disk is full, so it rejects writes."
    DiskFilling "disk-filling" "A node's disk will soon be full. The finding names the largest topics."
    DiskSlow "disk-slow" "A node's disk is slow, which can delay writes to every partition that it replicates."
    BrokerSlow "broker-slow" "A broker delayed writes, so it is kept out of the write path until it recovers."
    StoreUnreachable "store-unreachable" "A broker cannot write to its object store, so it cannot acknowledge writes."
    LogDamaged "log-damaged" "A replica has corrupt or missing records."
    LogRepairing "log-repairing" "A damaged replica is being fetched again from its leader."
    LogLost "log-lost" "A partition has lost committed records, or its last complete replica."
    StrayFolders "stray-folders" "A node has directories that do not belong to any partition."
    Certificate "certificate" "A node's certificate is unusable, has expired, or will expire within 30 days."
    ClockDiffers "clock-differs" "A broker's clock differs from its peers', or the controller's from this host's."
    TopicMissing "topic-missing" "The topic does not exist."
    TopicDenied "topic-denied" "This user lacks permission to read the topic."
    WriteDenied "write-denied" "This user can read the topic but not write to it."
    MirrorTopic "mirror-topic" "The topic is a read-only mirror of a topic in another cluster."
    NoLeader "no-leader" "Partitions have no leader and are offline."
    UnderMinIsr "under-min-isr" "Partitions have fewer in-sync replicas than `min.insync.replicas`: writes with `acks=all` fail."
    UnderReplicated "under-replicated" "Partitions have replicas that are not in sync."
    FewReplicas "few-replicas" "Topics have fewer replicas than a new topic gets by default."
    OpenTransaction "open-transaction" "An open transaction blocks `read_committed` consumers."
    TopicEmpty "topic-empty" "The topic has no records: none were written, or all were deleted."
    GroupMissing "group-missing" "The consumer group does not exist."
    GroupDenied "group-denied" "This user lacks permission to use the group."
    NoCoordinator "no-coordinator" "The group coordinator is unavailable."
    GroupWithoutMembers "group-without-members" "The group has unread records but no connected consumer."
    Rebalancing "rebalancing" "The group is rebalancing, which pauses consumption."
    NotSubscribed "not-subscribed" "At least one of the topic's partitions is not assigned to a group member."
    IdleMembers "idle-members" "The group has more members than there are partitions, so some members are idle."
    OffsetBeyondEnd "offset-beyond-end" "A committed offset is past the end of its partition."
    OffsetBeforeStart "offset-before-start" "Records were deleted before the group read them."
    NoCommittedOffset "no-committed-offset" "The group has no committed offset, so `auto.offset.reset` applies."
    LagGrows "lag-grows" "New records are arriving, but the group's committed offsets are not advancing."
    JobsGivenUp "jobs-given-up" "The share group discarded records that were rejected or reached the delivery limit."
    QueueStalled "queue-stalled" "An unfinished message holds back a share group's partition, which has reached `share.partition.max.record.locks`."
    JobFailed "job-failed" "A job ended with an error."
    JobLost "job-lost" "A job missed three heartbeats."
    JobRetrying "job-retrying" "A job is retrying after an error."
    JobBlocked "job-blocked" "A job has been blocked in one operation for 30 s, or its upstream job does not provide its input table."
    Paused "paused" "The consumer has paused its partitions."
    BeganAtEnd "began-at-end" "The consumer started after the last record, because `auto.offset.reset` defaults to `latest`."
    Reachable "reachable" "All brokers are reachable at their advertised addresses."
    Controller "controller" "The metadata quorum has a leader, and the leader's clock matches this host's."
    Topics "topics" "Every partition has a leader, and all its replicas are in sync."
    ColumnCache "column-cache" "Reports the size of the column cache, unless it is empty. This finding is informational."
    GroupLag "group-lag" "Reports how far behind the group is. This finding is informational."
    Jobs "jobs" "No job is blocked or in the `failed`, `lost` or `retrying` state."
    NotChecked "not-checked" "A check could not run, for example because the broker does not support a required API."
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiagnosticFinding {
    /// The finding's severity.
    pub severity: DiagnosticSeverity,
    /// The kind of finding.
    pub code: DiagnosticCode,
    /// A message that names the affected resource and says what to do.
    pub text: String,
}

impl Display for DiagnosticFinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.severity.name(), self.text)
    }
}

/// The result of an examination: the findings, the most severe first.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiagnosticReport {
    /// The findings.
    pub findings: Vec<DiagnosticFinding>,
}

impl DiagnosticReport {
    /// Returns whether there is no problem. Warnings are allowed.
    pub fn is_ok(&self) -> bool {
        self.findings.iter().all(|finding| finding.severity != DiagnosticSeverity::Problem)
    }

    /// Returns whether there is a finding with this code.
    pub(super) fn has(&self, code: DiagnosticCode) -> bool {
        self.findings.iter().any(|finding| finding.code == code)
    }

    pub(super) fn problem(&mut self, code: DiagnosticCode, text: impl Into<String>) {
        self.add(DiagnosticSeverity::Problem, code, text);
    }

    pub(super) fn warning(&mut self, code: DiagnosticCode, text: impl Into<String>) {
        self.add(DiagnosticSeverity::Warning, code, text);
    }

    pub(super) fn fine(&mut self, code: DiagnosticCode, text: impl Into<String>) {
        self.add(DiagnosticSeverity::Fine, code, text);
    }

    /// Records that `what` could not be checked, and why.
    pub(super) fn not_checked(&mut self, what: &str, why: impl Display) {
        let text = format!("Could not check {what} ({}).", why.to_string().trim_end_matches('.'));
        self.add(DiagnosticSeverity::Unknown, DiagnosticCode::NotChecked, text);
    }

    fn add(&mut self, severity: DiagnosticSeverity, code: DiagnosticCode, text: impl Into<String>) {
        self.findings.push(DiagnosticFinding {
            severity,
            code,
            text: strandline_common::text::escape_controls(&text.into(), &['\n']),
        });
    }

    /// Sorts the findings by severity. Findings of equal severity stay in check order.
    pub(super) fn sorted(mut self) -> DiagnosticReport {
        self.findings.sort_by_key(|finding| finding.severity);
        self
    }
}

impl Display for DiagnosticReport {
    /// Writes one line for each finding.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, finding) in self.findings.iter().enumerate() {
            write!(f, "{}{finding}", if index == 0 { "" } else { "\n" })?;
        }
        Ok(())
    }
}

/// Formats a count with a singular or plural noun: `1 partition`, `2 partitions`.
pub(super) fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Formats the items as a truncated list: `t-0, t-1, t-2 and 997 more`.
pub(super) fn truncated_list<T: Display>(items: impl IntoIterator<Item = T>) -> String {
    let mut items = items.into_iter();
    let examples: Vec<String> = items.by_ref().take(MAX_EXAMPLES).map(|item| item.to_string()).collect();
    match items.count() {
        0 => examples.join(", "),
        more => format!("{} and {more} more", examples.join(", ")),
    }
}

/// Formats a duration using its two largest units: `2 h 5 min`.
pub(super) fn format_duration(millis: i64) -> String {
    let seconds = millis.unsigned_abs() / 1000;
    let parts = [(seconds / 86_400, "d"), (seconds / 3600 % 24, "h"), (seconds / 60 % 60, "min"), (seconds % 60, "s")];
    let first = parts.iter().position(|(count, _)| *count > 0).unwrap_or(parts.len() - 1);
    let shown = parts[first..].iter().take(2).enumerate().filter(|(at, (count, _))| *at == 0 || *count > 0);
    shown.map(|(_, (count, unit))| format!("{count} {unit}")).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_is_formatted_with_its_two_largest_units() {
        for (millis, expected) in
            [(0, "0 s"), (12_345, "12 s"), (-60_000, "1 min"), (7_500_000, "2 h 5 min"), (90_061_000, "1 d 1 h")]
        {
            assert_eq!(format_duration(millis), expected);
        }
    }

    #[test]
    fn problems_sort_first_and_only_problems_fail_a_report() {
        let mut report = DiagnosticReport::default();
        report.fine(DiagnosticCode::Reachable, "a");
        report.warning(DiagnosticCode::UnderReplicated, "b");
        assert!(report.is_ok());
        report.problem(DiagnosticCode::NoLeader, "c");
        report.not_checked("the quorum", "no such API.");
        let report = report.sorted();
        assert!(!report.is_ok());
        let lines = "problem: c\nwarning: b\nunknown: Could not check the quorum (no such API).\nfine: a";
        assert_eq!(report.to_string(), lines);
    }

    #[test]
    fn long_lists_are_truncated_and_counts_are_pluralized() {
        assert_eq!(truncated_list([1, 2, 3]), "1, 2, 3");
        assert_eq!(truncated_list(0..1000), "0, 1, 2 and 997 more");
        assert_eq!((counted(1, "partition"), counted(2, "broker")), ("1 partition".into(), "2 brokers".into()));
    }

    #[test]
    fn codes_have_unique_names() {
        let mut names: Vec<_> = DiagnosticCode::ALL.iter().map(|code| code.name()).collect();
        names.sort_unstable();
        names.dedup();
        assert_eq!(names.len(), DiagnosticCode::ALL.len());
    }
}
