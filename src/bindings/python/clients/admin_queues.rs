//! The admin client's methods for queues: counting messages and redriving dead-letter records.

use pyo3::prelude::*;
use strandline_client::producer::Producer;
use strandline_client::queue::redrive;
use strandline_config::ConfigScope;
use strandline_python_names as names;
use strandline_python_runtime::call::{Call, faces};
use strandline_python_runtime::{arg, errors, types};

use crate::clients::admin::{Admin, AdminState, AsyncAdmin};

faces! {
    AdminState
    waits {
        /// Count a queue's waiting, locked and failed messages.
        ///
        /// Parameters
        /// ----------
        /// group_id : str
        ///     ID of the queue's share group.
        ///
        /// Returns
        /// -------
        /// dict of TopicPartition to QueueMessageCounts
        ///     The message counts for each partition.
        ///
        /// Raises
        /// ------
        /// GroupIdNotFoundError
        ///     If the share group does not exist.
        fn count_jobs(&self, py, group_id: String) -> Call {
            let admin = self.source()?.owned_admin()?;
            Ok(Call::new(async move { admin.share_group_jobs(&group_id).await }, |py, found| {
                let result = types::by_partition(py, &found, |jobs| {
                    let fields = (jobs.start, jobs.lag, jobs.waiting(), jobs.locked, jobs.given_up);
                    names::types::QueueMessageCounts.call(py, fields)
                })?;
                Ok(result.into_any().unbind())
            }))
        }

        /// Resend a group's dead-letter records to their original partitions.
        ///
        /// Each record is sent once, with progress tracked in the consumer group `GROUP.redrive`. The records
        /// also remain in the dead-letter topic. Every group that reads the original topic receives them again,
        /// with a `__dlq.redrive.group` header. A warning names those groups.
        ///
        /// Parameters
        /// ----------
        /// group_id : str
        ///     Group that failed to process the records.
        /// dead_letter : str or Topic
        ///     Dead-letter topic to read from.
        ///
        /// Returns
        /// -------
        /// RedriveResult
        ///     The number of records sent and skipped.
        fn redrive(&self, py, group_id: String, #[pyo3(from_py_with = arg::dead_letter)] dead_letter: String) -> Call {
            let source = self.source()?;

            let id = redrive::progress_group(&group_id);
            let overrides = [&redrive::CONSUMER[..], &[("group.id", id.as_str())]].concat();
            let values = source.values(py, ConfigScope::Consumer, None, None, &overrides)?;
            let mut consumer = redrive::consumer(source.connector()?, &values).map_err(errors::client)?;

            let values = source.values(py, ConfigScope::Producer, None, None, &redrive::PRODUCER)?;
            let producer = Producer::new(source.connector()?, &values).map_err(errors::client)?;

            let admin = source.owned_admin()?;
            let sending = async move { redrive::redrive(&admin, &mut consumer, &producer, &group_id, &dead_letter).await };
            Ok(Call::new(sending, |py, done| {
                Ok(names::types::RedriveResult.call(py, (done.sent, done.skipped))?.unbind())
            }))
        }
    }
    plain {}
    Admin {}
    AsyncAdmin {}
}
