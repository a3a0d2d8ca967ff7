//! A consumer as the input of transactions.

use std::collections::HashMap;

use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use strandline_client::consumer::{Consumer as Reader, UncommittedRecords};
use strandline_client::{self as client, ClientError};
use strandline_common::ids::TopicPartition;
use strandline_network::offsets::{CommittedOffset, of_current_topics};
use strandline_python_source::transactions::{InputOffsets, TransactionInput};

use super::inner::Inner;
use super::{AsyncConsumer, Consumer};

impl TransactionInput for Inner {
    fn note_abort(&self, transactional_id: &str) {
        let mut buffer = self.buffer.lock();
        buffer.uncommitted().note_abort(transactional_id);

        let Some(position) = self.recipient.position_in_poll() else { return };
        let aborted_at = buffer.aborted_loops.entry(transactional_id.to_owned()).or_insert(position);
        // Keep the first of a loop's aborts, because a retry of a later message does not include its message.
        if !position.continues(*aborted_at) {
            *aborted_at = position;
        }
    }

    fn note_commit(&self, offsets: &HashMap<TopicPartition, CommittedOffset>) {
        let mut buffer = self.buffer.lock();
        buffer.uncommitted().note_commit(offsets);
        buffer.aborted_loops.clear();
    }
}

impl Inner {
    /// Aborts a crashed predecessor's open transaction, whose pending offsets would block this consumer.
    pub(super) fn initialize_producers(&self) {
        if let Some(registry) = self.transaction_registry {
            registry.initialize_outputs(&self.source);
        }
    }

    /// Rewinds the consumer and fails if a transaction's offsets would skip the messages of an aborted transaction.
    fn check_aborted_input(
        &self,
        reader: &mut Reader,
        transactional_id: &str,
        explicit_offsets: Option<&HashMap<TopicPartition, CommittedOffset>>,
    ) -> client::Result<()> {
        let mut buffer = self.buffer.lock();
        // The next owner of a revoked partition resumes at its committed offset.
        buffer.uncommitted().retain_partitions(&reader.assignment());
        // Moving on to the next message of a poll drops the aborted message, as another poll does.
        let positions = self.recipient.position_in_poll().zip(buffer.aborted_loops.remove(transactional_id));
        let offsets = if positions.is_some_and(|(position, aborted_at)| position.continues(aborted_at)) {
            buffer.uncommitted().rewind()
        } else if let Some(offsets) = buffer.uncommitted().take_rewind(transactional_id, explicit_offsets) {
            offsets
        } else {
            return Ok(());
        };

        for (name, offset) in offsets {
            reader.rewind(&name, offset);
            buffer.drop_rewound(&name);
        }
        Err(UncommittedRecords::rewind_error())
    }
}

/// Returns the offsets that a transaction commits on behalf of a consumer.
pub fn group_offsets(
    consumer: &Bound<'_, PyAny>,
    offsets: Option<&Bound<'_, PyAny>>,
    transactional_id: String,
) -> PyResult<impl Future<Output = client::Result<InputOffsets>> + use<>> {
    let inner = if let Ok(consumer) = consumer.cast::<Consumer>() {
        consumer.get().0.inner()?.clone()
    } else if let Ok(consumer) = consumer.cast::<AsyncConsumer>() {
        consumer.get().0.inner()?.clone()
    } else {
        let kind = consumer.get_type().name()?;
        let message = format!("consumer is {kind}: it must be a Consumer, an AsyncConsumer or a Stream");
        return Err(PyTypeError::new_err(message));
    };
    let offsets = inner.offsets_to_send(consumer.py(), offsets)?;

    Ok(async move {
        let mut reader = inner.lock_resolved().await?;
        let no_group = || ClientError::invalid("the consumer has no group: create it with group_id");
        let committer = reader.committer().ok_or_else(no_group)?;
        if reader.config().auto_commit.is_some() {
            let advice = "the consumer auto-commits its offsets, even after an aborted transaction: create it with \
                          enable_auto_commit=False";
            return Err(ClientError::invalid(advice));
        }
        inner.check_aborted_input(&mut reader, &transactional_id, offsets.as_ref())?;

        let offsets = offsets.map_or_else(|| inner.handed_out(&reader), |given| inner.with_topic_ids(&reader, given));
        let offsets = of_current_topics(&reader.network().view(), offsets);
        Ok(InputOffsets { input: inner.clone(), committer, offsets })
    })
}
