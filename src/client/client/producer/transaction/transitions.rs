//! Advances a transaction: chooses its next request, makes the transitions that need no request, and applies timeouts.

use std::time::Duration;

use super::requests::{TxnRequestFactory, VersionedTxnRequest};
use super::{
    CurrentTransaction, InFlightTxnRequest, PendingTxnOffsetCommit, PendingTxnOperation, ProducerIdAndEpoch,
    SentTxnRequest, TransactionPhase, TxnStateMachine,
};
use crate::ClientError;

impl TxnStateMachine {
    /// Returns the request to send now, if any. Its response must be passed to [`TxnStateMachine::on_response`].
    pub(crate) fn next_request(&mut self, now: Duration) -> Option<VersionedTxnRequest> {
        self.expire_calls(now);
        if self.in_flight.is_some() || now < self.not_before {
            return None;
        }

        let txn_request = self.due_request()?;
        let identity = self.identity.unwrap_or(ProducerIdAndEpoch { id: -1, epoch: -1 });
        let factory =
            TxnRequestFactory { transactional_id: &self.id, identity, uses_transaction_v2: self.uses_transaction_v2 };
        let call = match &txn_request {
            InFlightTxnRequest::Features => TxnRequestFactory::features(),
            InFlightTxnRequest::Init => TxnRequestFactory::init(&self.id, self.timeout_ms, self.identity),
            InFlightTxnRequest::AddPartitions(partitions) => factory.add_partitions(partitions),
            InFlightTxnRequest::AddOffsets => factory.add_offsets(&self.current.offsets.front()?.committer.group),
            InFlightTxnRequest::CommitOffsets => {
                let PendingTxnOffsetCommit { committer, offsets, .. } = self.current.offsets.front()?;
                factory.commit_offsets(committer, offsets)
            }
            InFlightTxnRequest::End { committed } => factory.end(*committed),
        };

        self.in_flight = Some(SentTxnRequest { request: txn_request, sent_at: now });
        Some(call)
    }

    /// Returns the deadline for the next call to [`TxnStateMachine::next_request`].
    pub(crate) fn wake_at(&self) -> Option<Duration> {
        let next = (self.in_flight.is_none() && self.due_request().is_some()).then_some(self.not_before);
        let offsets = self.current.offsets.iter().map(|offsets| offsets.operation.deadline);
        self.pending_operation().map(|waiting| waiting.deadline).into_iter().chain(next).chain(offsets).min()
    }

    /// Returns the next request.
    pub(super) fn due_request(&self) -> Option<InFlightTxnRequest> {
        match self.phase {
            TransactionPhase::Beginning(_) => self.preparatory_request(),
            TransactionPhase::Idle if self.initialize_until.is_some() && self.identity.is_none() => {
                self.preparatory_request()
            }
            TransactionPhase::Open if !self.current.partitions_to_add.is_empty() => {
                Some(InFlightTxnRequest::AddPartitions(self.current.partitions_to_add.clone()))
            }
            TransactionPhase::Open | TransactionPhase::Ending { waiting: Some(_), .. }
                if !self.current.offsets.is_empty() =>
            {
                // With transaction version 2, committing offsets adds the group to the transaction implicitly.
                let is_added =
                    self.uses_transaction_v2 || self.current.offsets.front().is_some_and(|first| first.is_group_added);
                Some(if is_added { InFlightTxnRequest::CommitOffsets } else { InFlightTxnRequest::AddOffsets })
            }
            TransactionPhase::Ending { committed, waiting: Some(_) } => {
                // A probe sends an abort, whose result distinguishes a timeout from being fenced.
                Some(InFlightTxnRequest::End { committed: committed && !self.current.is_probing_timeout })
            }
            _ => None,
        }
    }

    /// Returns the next request needed before a transaction can begin, or `None` if it can begin now.
    fn preparatory_request(&self) -> Option<InFlightTxnRequest> {
        match self.unresolved_commit_flag {
            Some(committed) => Some(InFlightTxnRequest::End { committed }),
            None if self.identity.is_some() && !self.needs_new_epoch => None,
            None if !self.has_fetched_txn_version => Some(InFlightTxnRequest::Features),
            None => Some(InFlightTxnRequest::Init),
        }
    }

    /// Makes the transitions that need no request.
    pub(super) fn advance(&mut self) {
        if self.in_flight.is_some() {
            return;
        }

        match self.phase {
            TransactionPhase::Beginning(waiting) if self.preparatory_request().is_none() => {
                self.phase = TransactionPhase::Open;
                self.current = CurrentTransaction::default();
                self.complete_operation(waiting, Ok(()));
            }
            // The transaction failed while its commit was pending. Reopen it so that the caller can abort it.
            TransactionPhase::Ending { committed: true, waiting: Some(waiting) }
                if self.current.failure.is_some() && !self.current.is_probing_timeout =>
            {
                self.phase = TransactionPhase::Open;
                let error = self.abortable_error();
                self.complete_operation(waiting, Err(error));
            }
            // The coordinator never learned of this transaction, so no EndTxn is needed.
            TransactionPhase::Ending { .. } if self.current.started_at.is_none() && self.current.offsets.is_empty() => {
                self.on_transaction_ended()
            }
            _ => {}
        }
    }

    /// Handles the end of the transaction.
    pub(super) fn on_transaction_ended(&mut self) {
        if let TransactionPhase::Ending { committed, waiting } = self.phase {
            // Without transaction version 2, the epoch stays the same, so a delayed request could join the next
            // transaction. A new epoch fences such requests.
            if self.current.may_have_late_requests && !self.uses_transaction_v2 {
                self.unresolved_commit_flag = Some(false);
                self.needs_new_epoch = true;
            }

            self.current = CurrentTransaction::default();
            match waiting {
                Some(waiting) => {
                    self.phase = TransactionPhase::Idle;
                    self.complete_operation(waiting, Ok(()));
                }
                None => self.phase = TransactionPhase::Ended { committed },
            }
        }
    }

    /// Fails the calls that have timed out.
    fn expire_calls(&mut self, now: Duration) {
        self.initialize_until.take_if(|deadline| *deadline <= now);

        let late = |waiting: &PendingTxnOperation| waiting.deadline <= now;
        if self.current.offsets.front().is_some_and(|first| late(&first.operation)) {
            let error = self.timeout_error();
            self.fail(error);
        }
        let Some(waiting) = self.pending_operation().filter(late) else { return };
        let error = self.timeout_error();
        match &mut self.phase {
            TransactionPhase::Ending { waiting, .. } => *waiting = None,
            _ => self.phase = TransactionPhase::Idle,
        }
        self.complete_operation(waiting, Err(error));
    }

    fn timeout_error(&self) -> ClientError {
        let timeout = || ClientError::timeout(format!("the request for transactional.id {}", self.id), self.max_block);
        self.last_error.clone().unwrap_or_else(timeout)
    }
}
