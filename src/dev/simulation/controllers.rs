//! The simulated controllers: a single metadata log replicated to a majority, and an active controller that appends to
//! it.
//!
//! ```text
//!   request --> proposed --(stored by a majority)--> committed --> response sent; brokers apply it asynchronously
//!                  |
//!                  +--(the active controller crashes)--> either committed without a response, or lost
//! ```
//! Only one proposal is in flight at a time, and it is based on the image that includes all earlier proposals. The
//! `controller` crate and Raft guarantee this, and that there is a single log. Their own tests cover both, so here both
//! are assumed. A new active controller rebuilds its image from a snapshot and the rest of the log, and the result must
//! equal the previous image.

use std::collections::VecDeque;
use std::time::Duration;

use strandline_common::ids::{NodeId, TopicPartition};
use strandline_metadata::image::PartitionImage;
use strandline_metadata::plan::{self, AlterIsr, CorruptReplicaReports, IsrMember, ReportedReplicaLogEnds};
use strandline_metadata::{MetadataImage, MetadataRecord};
use strandline_protocol::ErrorCode;
use strandline_replica::{IsrChangeRequest, IsrState};

use super::brokers::Message;
use super::{TOPIC, World};

/// The metadata log, and the state of the active controller.
#[derive(Default)]
pub(super) struct Controllers {
    /// The image after all records of the log.
    pub(super) image: MetadataImage,
    pub(super) log: Vec<Vec<MetadataRecord>>,
    /// The term of the active controller, or of the last one.
    term: u32,
    has_crashed: bool,
    /// The time of the controllers.
    pub(super) now: Duration,
    /// The log end offsets that brokers have reported to the active controller.
    pub(super) log_ends: ReportedReplicaLogEnds,
    pub(super) corrupt_replicas: CorruptReplicaReports,
    pending_decision: Option<Decision>,
    /// The latest snapshot: the number of log entries that it covers, and the image as records.
    snapshot: (usize, Vec<MetadataRecord>),
}

/// A proposal that is not committed yet.
struct Decision {
    records: Vec<MetadataRecord>,
    /// The broker that requested an ISR change and is waiting for the response.
    requester: Option<(NodeId, TopicPartition)>,
}

impl Controllers {
    /// Returns whether there is no uncommitted proposal.
    pub(super) fn is_idle(&self) -> bool {
        self.pending_decision.is_none()
    }

    /// Returns the current image and the images that may soon follow: after the proposal in flight, after `more`, and
    /// after the ISR requests in `messages`.
    pub(super) fn images(&self, messages: &VecDeque<Message>, more: &[MetadataRecord]) -> Vec<MetadataImage> {
        let with = |image: &MetadataImage, records: &[MetadataRecord]| {
            let mut image = image.clone();
            records.iter().for_each(|record| image.apply(record).unwrap());
            image
        };

        let mut images = vec![self.image.clone()];
        images.extend(self.pending_decision.as_ref().map(|decision| with(&self.image, &decision.records)));
        if !more.is_empty() {
            images.push(with(&self.image, more));
        }

        for at in 0..images.len() {
            for message in messages {
                if let Message::AlterIsr { from, epoch, request } = message
                    && let Ok(records) = plan::alter_isr(&images[at], &alteration(*from, *epoch, request))
                {
                    images.push(with(&images[at], &records));
                }
            }
        }
        images
    }

    /// Returns whether a new proposal can be made now.
    fn may_decide(&self) -> bool {
        !self.has_crashed && self.pending_decision.is_none()
    }
}

impl World {
    /// Asks the active controller to propose the result of `plan`. Returns `false` if there is no active controller or
    /// it is busy. The proposal may be committed immediately.
    pub(super) fn decide(
        &mut self,
        requester: Option<(NodeId, TopicPartition)>,
        plan: impl FnOnce(&MetadataImage) -> Result<Vec<MetadataRecord>, ErrorCode>,
    ) -> bool {
        if !self.controllers.may_decide() {
            return false;
        }
        match plan(&self.controllers.image) {
            Ok(records) => {
                self.controllers.pending_decision = Some(Decision { records, requester });
                if self.chance(70) {
                    self.agree();
                }
            }
            Err(code) => {
                if let Some((to, id)) = requester {
                    self.messages.push_back(Message::Granted { to, id, answer: Err(code) });
                }
            }
        }
        true
    }

    /// Commits the proposal in flight.
    pub(super) fn agree(&mut self) {
        let Some(Decision { records, requester }) = self.controllers.pending_decision.take() else { return };
        self.commit(records);
        if let Some((to, id)) = requester {
            let partition = self.controllers.image.partition(TOPIC, 0).unwrap();
            let answer = Ok(IsrState {
                leader_epoch: partition.leader_epoch,
                partition_epoch: partition.partition_epoch,
                isr: partition.isr.clone(),
            });
            self.messages.push_back(Message::Granted { to, id, answer });
        }
    }

    /// Appends records to the committed log.
    pub(super) fn commit(&mut self, records: Vec<MetadataRecord>) {
        if records.is_empty() {
            return;
        }

        let before = self.controllers.image.partition(TOPIC, 0).cloned();
        records.iter().for_each(|record| self.controllers.image.apply(record).unwrap());
        self.controllers.log.push(records);

        let Some(now) = self.controllers.image.partition(TOPIC, 0).cloned() else { return };
        let leader = now.leader;
        let epoch = now.leader_epoch;
        let PartitionImage { replicas, isr, eligible, last_known_eligible, .. } = &now;
        self.trace(|| {
            let last = last_known_eligible;
            format!(
                "it is agreed: {leader} leads {replicas:?} in {epoch}, in sync {isr:?}, eligible {eligible:?}, last leader {last:?}"
            )
        });

        let Some(before) = before else { return };
        let is_elsewhere = before.replicas.iter().any(|node| !now.replicas.contains(node));
        self.stats.moved += usize::from(is_elsewhere);
        if leader >= 0 && before.leader != leader {
            self.stats.eligible_led += usize::from(before.eligible.contains(&leader));
            self.stats.longest_led += usize::from(before.needs_recovery());
        }
        if leader >= 0 {
            let known = *self.leaders_by_epoch.entry(epoch).or_insert(leader);
            assert_eq!(known, leader, "two leaders in epoch {epoch}");
        }
    }

    /// Crashes the active controller. Its pending proposal is either committed, as if it had reached a majority, or
    /// lost. Either way, the requester times out.
    pub(super) fn crash_controller(&mut self) {
        if self.controllers.has_crashed {
            return;
        }
        self.controllers.has_crashed = true;
        let term = self.controllers.term;
        self.trace(|| format!("the controller of term {term} crashes"));

        if let Some(Decision { records, requester }) = self.controllers.pending_decision.take() {
            let survives = self.chance(50);
            self.trace(|| format!("what it had under way survives: {survives}"));
            if survives {
                self.commit(records);
            }
            if let Some((to, id)) = requester {
                self.messages.push_back(Message::Granted { to, id, answer: Err(ErrorCode::REQUEST_TIMED_OUT) });
            }
        }
    }

    /// Elects a new active controller, which has all committed records.
    pub(super) fn take_over(&mut self) {
        if !self.controllers.has_crashed {
            return;
        }

        let Controllers { image, log, snapshot: (taken, records), .. } = &self.controllers;
        let mut rebuilt = MetadataImage::default();
        for record in records.iter().chain(log[*taken..].iter().flatten()) {
            rebuilt.apply(record).unwrap();
        }
        assert!(rebuilt == *image, "a snapshot and the log after it rebuild another image");

        self.controllers.image = rebuilt;
        self.controllers.has_crashed = false;
        self.controllers.log_ends = ReportedReplicaLogEnds::default();
        self.controllers.corrupt_replicas = CorruptReplicaReports::default();
        self.controllers.term += 1;
        let term = self.controllers.term;
        self.trace(|| format!("a controller is active in term {term}"));
    }

    /// Writes a snapshot of the image.
    pub(super) fn snapshot(&mut self) {
        self.controllers.snapshot = (self.controllers.log.len(), self.controllers.image.records());
    }

    /// Handles a broker's request for a new ISR.
    pub(super) fn decide_isr(&mut self, from: NodeId, epoch: i64, request: IsrChangeRequest) {
        let alter = alteration(from, epoch, &request);
        let requester = Some((from, request.id.clone()));
        if !self.decide(requester, |image| plan::alter_isr(image, &alter).map_err(|refusal| refusal.code)) {
            // There is no active controller, or it is too busy to respond in time.
            let answer = Err(ErrorCode::REQUEST_TIMED_OUT);
            self.messages.push_back(Message::Granted { to: from, id: request.id, answer });
        }
    }
}

/// Converts a broker's ISR request to the controller's type.
fn alteration(from: NodeId, epoch: i64, request: &IsrChangeRequest) -> AlterIsr {
    let isr = request
        .isr
        .iter()
        .map(|member| if member.id == from { IsrMember { id: from, broker_epoch: epoch } } else { *member });
    AlterIsr {
        leader: from,
        broker_epoch: epoch,
        topic_id: request.topic_id,
        partition: 0,
        leader_epoch: request.leader_epoch,
        partition_epoch: request.partition_epoch,
        isr: isr.collect(),
    }
}
