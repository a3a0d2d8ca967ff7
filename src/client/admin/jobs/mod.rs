//! Job status, shared by the Python API, the CLI, the console and the doctor.
//!
//! A job (a pipeline, view, export, capture or sink) runs in Python. Partition 0 of its compacted topic `NAME-state`
//! holds two kinds of JSON record:
//!
//! | key | record | written |
//! |---|---|---|
//! | `NAME` | a checkpoint; sinks have none | inside the job's data transaction |
//! | `status/N` | a status | outside transactions, on each state change and as a heartbeat |
//!
//! | file | contents |
//! |---|---|
//! | `status`, `checkpoint` | the two record formats |
//! | `tail` | finds the current status and checkpoint, without I/O |
//! | `job` | combines both into what users see, without I/O |
//! | `read`, `publish`, `lag`, `delete` | the requests |
//! | `group` | whether the consumer group `NAME` belongs to the job |

mod checkpoint;
mod delete;
mod group;
mod job;
mod lag;
mod publish;
mod read;
mod status;
mod tail;

use std::collections::BTreeMap;
use std::time::Duration;

use strandline_common::ids::Offset;
use strandline_common::job_names::{STATE_SUFFIX, state_topic};
use strandline_connection::{ClientError, Result};

pub use delete::{StreamingJobDeletionError, StreamingJobDeletionPlan};
pub use job::StreamingJobDescription;
pub use publish::{JobStatusPublishOutcome, JobStatusPublishResult, JobStatusUpdate};
pub use read::StreamingJobListing;
pub use status::{StreamingJobRunReport, StreamingJobState};

use crate::Admin;

/// A job's input positions, by topic and partition. The job's output reflects every record before these offsets.
pub type JobSourceOffsets = BTreeMap<String, BTreeMap<i32, Offset>>;

impl Admin {
    /// Returns the result of `work`, or a timeout error after `within`.
    async fn with_timeout<T>(&self, what: &str, within: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            result = work => result,
            () = self.network.connector().clock.sleep(within) => {
                Err(ClientError::timeout(what, within).with_cause(self.network.recent_error()))
            }
        }
    }
}
