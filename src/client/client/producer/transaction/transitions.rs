//! Advances a transaction: chooses its next request, makes the transitions that need no request, and applies timeouts.

use std::time::Duration;

use super::requests::{TxnRequestFactory, VersionedTxnRequest};
use super::{
    CurrentTransaction, InFlightTxnRequest, PendingTxnOffsetCommit, PendingTxnOperation, ProducerIdAndEpoch,
    TransactionPhase, TxnStateMachine,
};
use crate::ClientError;

impl TxnStateMachine {
    /// Returns the request to send now, if any. Its response must be passed to [`TxnStateMachine::answered`].
    pub(crate) fn next_call(&mut self, now: Duration) -> Option<VersionedTxnRequest> {
        self.expire(now);
        if self.sent.is_some() || now < self.not_before {
            return None;
        }

        let step = self.due()?;
        let identity = self.identity.unwrap_or(ProducerIdAndEpoch { id: -1, epoch: -1 });
        let factory = TxnRequestFactory { transactional_id: &self.id, identity, raises_epoch: self.raises_epoch };
        let call = match &step {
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

        self.sent = Some((step, now));
        Some(call)
    }

    /// Returns the deadline for the next call to [`TxnStateMachine::next_call`].
    pub(crate) fn wake_at(&self) -> Option<Duration> {
        let next = (self.sent.is_none() && self.due().is_some()).then_some(self.not_before);
        let offsets = self.current.offsets.iter().map(|offsets| offsets.waiting.deadline);
        self.waiting().map(|waiting| waiting.deadline).into_iter().chain(next).chain(offsets).min()
    }

    /// Returns the next request.
    pub(super) fn due(&self) -> Option<InFlightTxnRequest> {
        match self.phase {
            TransactionPhase::Beginning(_) => self.preparation(),
            TransactionPhase::Open if !self.current.to_add.is_empty() => {
                Some(InFlightTxnRequest::AddPartitions(self.current.to_add.clone()))
            }
            TransactionPhase::Open | TransactionPhase::Ending { waiting: Some(_), .. }
                if !self.current.offsets.is_empty() =>
            {
                let is_added = self.raises_epoch || self.current.offsets.front().is_some_and(|first| first.is_added);
                Some(if is_added { InFlightTxnRequest::CommitOffsets } else { InFlightTxnRequest::AddOffsets })
            }
            TransactionPhase::Ending { committed, waiting: Some(_) } => {
                Some(InFlightTxnRequest::End { committed: committed && !self.current.is_examined })
            }
            _ => None,
        }
    }

    /// Returns the next request needed before a transaction can begin, or `None` if it can begin now.
    fn preparation(&self) -> Option<InFlightTxnRequest> {
        match self.to_settle {
            Some(committed) => Some(InFlightTxnRequest::End { committed }),
            None if self.identity.is_some() && !self.is_stale => None,
            None if !self.knows_protocol => Some(InFlightTxnRequest::Features),
            None => Some(InFlightTxnRequest::Init),
        }
    }

    /// Makes the transitions that need no request.
    pub(super) fn advance(&mut self) {
        if self.sent.is_some() {
            return;
        }

        match self.phase {
            TransactionPhase::Beginning(waiting) if self.preparation().is_none() => {
                self.phase = TransactionPhase::Open;
                self.current = CurrentTransaction::default();
                self.done(waiting, Ok(()));
            }
            TransactionPhase::Ending { committed: true, waiting: Some(waiting) }
                if self.current.failure.is_some() && !self.current.is_examined =>
            {
                self.phase = TransactionPhase::Open;
                let error = self.abortable();
                self.done(waiting, Err(error));
            }
            TransactionPhase::Ending { .. } if self.current.since.is_none() && self.current.offsets.is_empty() => {
                self.ended()
            }
            _ => {}
        }
    }

    /// Handles the end of the transaction.
    pub(super) fn ended(&mut self) {
        if let TransactionPhase::Ending { committed, waiting } = self.phase {
            if self.current.has_strays && !self.raises_epoch {
                self.to_settle = Some(false);
                self.is_stale = true;
            }

            self.current = CurrentTransaction::default();
            match waiting {
                Some(waiting) => {
                    self.phase = TransactionPhase::Idle;
                    self.done(waiting, Ok(()));
                }
                None => self.phase = TransactionPhase::Ended { committed },
            }
        }
    }

    /// Fails the calls that have timed out.
    fn expire(&mut self, now: Duration) {
        let late = |waiting: &PendingTxnOperation| waiting.deadline <= now;
        if self.current.offsets.front().is_some_and(|first| late(&first.waiting)) {
            let error = self.out_of_time();
            self.fail(error);
        }
        let Some(waiting) = self.waiting().filter(late) else { return };
        let error = self.out_of_time();
        match &mut self.phase {
            TransactionPhase::Ending { waiting, .. } => *waiting = None,
            _ => self.phase = TransactionPhase::Idle,
        }
        self.done(waiting, Err(error));
    }

    fn out_of_time(&self) -> ClientError {
        let timeout = || ClientError::timeout(format!("the request for transactional.id {}", self.id), self.max_block);
        self.last_error.clone().unwrap_or_else(timeout)
    }
}
