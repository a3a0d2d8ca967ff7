//! Fault injection for tests: rejects, holds or delays a given number of requests to an API, or drops their responses.
//! A fault can be limited to one client or one topic.
//!
//! Each broker has one table of faults, which it checks before it handles a client's request. While the table is empty,
//! the check is one relaxed load. `handlers/refusals.rs` builds the error response of each API, and
//! `handlers/interception.rs` applies the other faults. Requests between brokers are never affected.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use strandline_protocol::{ApiKey, ErrorCode};
use tokio::sync::watch;

use crate::request_log::RequestLogPartitionEntry;

/// What a fault does to a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RequestFaultEffect {
    /// Rejects the request with this error code.
    Refuse(i16),
    /// Applies a transport fault to the request, if it matches the filter.
    Interrupt(TransportFault, RequestFaultFilter),
}

/// A fault that leaves the content of the request and its response unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransportFault {
    /// The request is executed when the fault ends, or never if its connection closes first.
    HoldRequest,
    /// The request is executed after this time, or when the fault ends.
    DelayRequest(Duration),
    /// The request is executed, and its response is sent when the fault ends.
    HoldResponse,
    /// The request is executed, and its connection is closed without a response.
    LoseResponse,
}

impl TransportFault {
    /// Returns the fault's name in the request log.
    pub fn name(self) -> &'static str {
        match self {
            TransportFault::HoldRequest => "held",
            TransportFault::DelayRequest(_) => "delayed",
            TransportFault::HoldResponse => "response held",
            TransportFault::LoseResponse => "response lost",
        }
    }
}

/// Further restricts the requests that match a fault's API, client and topic.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestFaultFilter {
    /// Matches only requests that include this partition.
    pub partition: Option<i32>,
    /// Matches only requests that include this offset or a later offset.
    pub min_offset: Option<i64>,
    /// How many matching requests to let through before the fault applies.
    pub skip: u64,
}

impl RequestFaultFilter {
    fn matches(&self, topic: Option<&str>, parts: &[RequestLogPartitionEntry]) -> bool {
        let is_selected = |part: &RequestLogPartitionEntry| {
            topic.is_none_or(|topic| part.topic.as_deref() == Some(topic))
                && self.partition.is_none_or(|partition| part.partition == Some(partition))
                && self.min_offset.is_none_or(|min_offset| part.offset.is_some_and(|offset| offset >= min_offset))
        };
        is_selected(&RequestLogPartitionEntry::default()) || parts.iter().any(is_selected)
    }
}

/// One injected fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestFault {
    /// Identifies the fault.
    pub id: u64,
    /// The API key.
    pub api: i16,
    /// What the fault does to a request.
    pub effect: RequestFaultEffect,
    /// How many more requests the fault affects, or `None` for no limit.
    pub left: Option<u64>,
    /// If set, a rejection applies only to this topic's part of a request, and a transport fault applies only to
    /// requests that include this topic.
    pub topic: Option<String>,
    /// If set, only requests with this `client.id` are affected.
    pub client_id: Option<String>,
}

impl RequestFault {
    fn is_due(&self, api: ApiKey, client_id: &str) -> bool {
        let matches_client = self.client_id.as_deref().is_none_or(|wanted| wanted == client_id);
        self.api == api as i16 && self.left != Some(0) && matches_client
    }

    /// Returns the error code, if this fault rejects requests.
    fn code(&self) -> Option<ErrorCode> {
        match self.effect {
            RequestFaultEffect::Refuse(code) => Some(ErrorCode::from_code(code)),
            RequestFaultEffect::Interrupt(..) => None,
        }
    }
}

/// The effect of a fault on one request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TriggeredFault<T> {
    /// The fault's ID.
    pub(super) id: u64,
    pub(super) effect: T,
}

/// An error to inject for one topic of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DueTopicError {
    pub(super) fault_id: u64,
    pub(super) topic: String,
    pub(super) code: ErrorCode,
}

/// The injected faults of one broker.
#[derive(Debug, Default)]
pub struct RequestFaults {
    has_faults: AtomicBool,
    faults: Mutex<Vec<RequestFault>>,
    /// One fault id for each request that has been counted, but on which the fault has not taken effect yet.
    in_progress: Mutex<Vec<u64>>,
    changed: watch::Sender<()>,
}

impl RequestFaults {
    /// Adds a fault. If two faults target the same API, the older fault is exhausted first. Topic faults apply after
    /// whole-request faults.
    pub fn add(&self, fault: RequestFault) {
        self.update_faults(|faults| faults.push(fault));
    }

    /// Removes a fault.
    pub fn end(&self, id: u64) {
        self.update_faults(|faults| faults.retain(|fault| fault.id != id));
    }

    /// Returns how many more requests a fault affects (`Some(None)` for no limit), or `None` if there is no such fault.
    pub fn remaining_count(&self, id: u64) -> Option<Option<u64>> {
        self.faults.lock().iter().find(|fault| fault.id == id).map(|fault| fault.left)
    }

    /// Waits until a fault is exhausted and has taken effect. Returns `false` if it is removed first.
    pub async fn until_used(&self, id: u64) -> bool {
        let mut changes = self.changed.subscribe();
        loop {
            match self.remaining_count(id) {
                Some(Some(0)) if !self.in_progress.lock().contains(&id) => return true,
                None => return false,
                // This cannot fail, because `self` owns the sender.
                Some(_) => drop(changes.changed().await),
            }
        }
    }

    /// Waits until a fault is removed.
    pub(super) async fn until_ended(&self, id: u64) {
        let mut changes = self.changed.subscribe();
        while self.remaining_count(id).is_some() {
            // This cannot fail, because `self` owns the sender.
            drop(changes.changed().await);
        }
    }

    /// Returns the transport fault that matches a request with these parts, and counts the request against it. Call
    /// [`RequestFaults::mark_applied`] once the fault has taken effect.
    pub(super) fn interrupt(
        &self,
        api: ApiKey,
        client_id: &str,
        parts: &[RequestLogPartitionEntry],
    ) -> Option<TriggeredFault<TransportFault>> {
        if !self.has_faults() {
            return None;
        }

        let mut triggered = None;
        self.update_faults(|faults| {
            for fault in faults.iter_mut().filter(|fault| fault.is_due(api, client_id)) {
                let RequestFaultEffect::Interrupt(interruption, selection) = &mut fault.effect else { continue };
                if !selection.matches(fault.topic.as_deref(), parts) {
                    continue;
                }
                // Every matching fault counts the request towards its `skip`, but at most one fault is triggered.
                if selection.skip > 0 {
                    selection.skip -= 1;
                } else if triggered.is_none() {
                    fault.left = fault.left.map(|left| left - 1);
                    triggered = Some(TriggeredFault { id: fault.id, effect: *interruption });
                }
            }

            if let Some(TriggeredFault { id, .. }) = triggered {
                self.in_progress.lock().push(id);
            }
        });
        triggered
    }

    /// Records that a fault has taken effect on a request, or that the request was dropped.
    pub(super) fn mark_applied(&self, id: u64) {
        self.update_faults(|_| {
            let mut in_progress = self.in_progress.lock();
            if let Some(at) = in_progress.iter().position(|fault| *fault == id) {
                in_progress.swap_remove(at);
            }
        });
    }

    /// Returns the error if the whole request must be rejected, and counts the request against its fault.
    pub(super) fn take_request_error(&self, api: ApiKey, client_id: &str) -> Option<TriggeredFault<ErrorCode>> {
        if !self.has_faults() {
            return None;
        }

        let mut taken = None;
        self.update_faults(|faults| {
            let mut due = faults.iter_mut().filter(|fault| fault.topic.is_none() && fault.is_due(api, client_id));
            if let Some((code, fault)) = due.find_map(|fault| Some((fault.code()?, fault))) {
                fault.left = fault.left.map(|left| left - 1);
                taken = Some(TriggeredFault { id: fault.id, effect: code });
            }
        });
        taken
    }

    /// Returns the error for each topic to reject in a request to `api`. Does not count the request yet.
    pub(super) fn due_topic_errors(&self, api: ApiKey, client_id: &str) -> Vec<DueTopicError> {
        let faults = self.faults.lock();
        let due = faults.iter().filter(|fault| fault.is_due(api, client_id));
        due.filter_map(|fault| {
            Some(DueTopicError { fault_id: fault.id, topic: fault.topic.clone()?, code: fault.code()? })
        })
        .collect()
    }

    /// Counts one rejected request against a fault. Returns `false` if the fault has since been exhausted or removed.
    pub(super) fn take_one(&self, id: u64) -> bool {
        let mut is_taken = false;
        self.update_faults(|faults| {
            if let Some(fault) = faults.iter_mut().find(|fault| fault.id == id && fault.left != Some(0)) {
                fault.left = fault.left.map(|left| left - 1);
                is_taken = true;
            }
        });
        is_taken
    }

    /// Undoes the count for a request that could not be rejected.
    pub(super) fn undo_count(&self, id: u64) {
        self.update_faults(|faults| {
            if let Some(fault) = faults.iter_mut().find(|fault| fault.id == id) {
                fault.left = fault.left.map(|left| left + 1);
            }
        });
    }

    /// Returns whether any fault is active.
    #[inline]
    pub(super) fn has_faults(&self) -> bool {
        self.has_faults.load(Ordering::Relaxed)
    }

    fn update_faults(&self, change: impl FnOnce(&mut Vec<RequestFault>)) {
        let mut faults = self.faults.lock();
        change(&mut faults);
        self.has_faults.store(faults.iter().any(|fault| fault.left != Some(0)), Ordering::Relaxed);
        drop(faults);
        self.changed.send_replace(());
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn fault(id: u64, code: ErrorCode, left: Option<u64>) -> RequestFault {
        let effect = RequestFaultEffect::Refuse(code.code());
        RequestFault { id, api: ApiKey::Produce as i16, effect, left, topic: None, client_id: None }
    }

    fn interruption(id: u64, interruption: TransportFault, selection: RequestFaultFilter) -> RequestFault {
        RequestFault {
            effect: RequestFaultEffect::Interrupt(interruption, selection),
            ..fault(id, ErrorCode::NONE, Some(1))
        }
    }

    #[test]
    fn transport_fault_matches_filter_and_rejects_nothing() {
        let faults = RequestFaults::default();
        let selection = RequestFaultFilter { partition: Some(1), min_offset: Some(5), skip: 1 };
        faults.add(RequestFault { topic: Some("t".into()), ..interruption(1, TransportFault::HoldRequest, selection) });
        assert_eq!(
            (faults.take_request_error(ApiKey::Produce, ""), faults.due_topic_errors(ApiKey::Produce, "")),
            (None, Vec::new())
        );
        let taken = |topic: &str, partition, offset| {
            let topic = Some(topic.to_owned());
            let partition = Some(partition);
            let offset = Some(offset);
            faults.interrupt(
                ApiKey::Produce,
                "",
                &[RequestLogPartitionEntry { topic, partition, offset, ..Default::default() }],
            )
        };
        assert_eq!([taken("u", 1, 5), taken("t", 0, 5), taken("t", 1, 4), taken("t", 1, 5)], [None; 4]);
        assert_eq!(
            [taken("t", 1, 6), taken("t", 1, 7)],
            [Some(TriggeredFault { id: 1, effect: TransportFault::HoldRequest }), None]
        );
    }

    #[tokio::test]
    async fn lost_response_fault_completes_once_request_is_executed() {
        let faults = RequestFaults::default();
        faults.add(interruption(1, TransportFault::LoseResponse, RequestFaultFilter::default()));
        assert!(faults.interrupt(ApiKey::Produce, "", &[]).is_some());
        assert!(faults.until_used(1).now_or_never().is_none());
        faults.mark_applied(1);
        assert!(faults.until_used(1).await);
    }

    #[test]
    fn faults_apply_in_creation_order() {
        let faults = RequestFaults::default();
        faults.add(fault(1, ErrorCode::NOT_LEADER_OR_FOLLOWER, Some(2)));
        faults.add(fault(2, ErrorCode::REQUEST_TIMED_OUT, None));
        let taken = || faults.take_request_error(ApiKey::Produce, "").map(|fault| fault.effect);
        assert_eq!([taken(), taken()], [Some(ErrorCode::NOT_LEADER_OR_FOLLOWER); 2]);
        assert_eq!([taken(), taken()], [Some(ErrorCode::REQUEST_TIMED_OUT); 2]);
        assert_eq!(faults.take_request_error(ApiKey::Fetch, ""), None);
        faults.end(2);
        assert_eq!(faults.take_request_error(ApiKey::Produce, ""), None);
        assert!(!faults.has_faults());
        assert_eq!((faults.remaining_count(1), faults.remaining_count(2)), (Some(Some(0)), None));
    }

    #[test]
    fn a_fault_can_be_limited_to_a_client_or_a_topic() {
        let faults = RequestFaults::default();
        let code = ErrorCode::REQUEST_TIMED_OUT;
        faults.add(RequestFault { client_id: Some("gull".into()), ..fault(1, code, Some(1)) });
        faults.add(RequestFault { topic: Some("t".into()), ..fault(2, code, Some(1)) });
        assert_eq!(faults.take_request_error(ApiKey::Produce, "tern"), None);
        assert_eq!(faults.take_request_error(ApiKey::Produce, "gull"), Some(TriggeredFault { id: 1, effect: code }));
        assert_eq!(faults.due_topic_errors(ApiKey::Fetch, "gull"), []);
        assert_eq!(
            faults.due_topic_errors(ApiKey::Produce, "gull"),
            [DueTopicError { fault_id: 2, topic: "t".to_owned(), code }]
        );
        assert!(faults.take_one(2) && !faults.take_one(2) && !faults.take_one(7));
        assert_eq!(faults.due_topic_errors(ApiKey::Produce, "gull"), []);
    }

    #[tokio::test]
    async fn until_used_waits_for_fault_to_be_exhausted() {
        let faults = RequestFaults::default();
        faults.add(fault(1, ErrorCode::REQUEST_TIMED_OUT, Some(1)));
        let mut waiting = Box::pin(faults.until_used(1));
        assert!((&mut waiting).now_or_never().is_none());
        let id = faults.take_request_error(ApiKey::Produce, "").unwrap().id;
        faults.undo_count(id);
        assert!((&mut waiting).now_or_never().is_none());
        faults.take_request_error(ApiKey::Produce, "");
        assert!(waiting.await);
        assert!(!faults.until_used(7).await);
    }
}
