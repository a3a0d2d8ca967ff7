//! Connects this process's transactional producers with the consumers and streams that may feed them.
//!
//! A transaction learns of its input only in `send_offsets`, which is too late for two things. It may abort before that
//! call. And a crashed predecessor's pending offsets block the input until the producer has fenced that predecessor.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use pyo3::PyResult;
use strandline_client::consumer::UncommittedRecords;
use strandline_common::ids::TopicPartition;
use strandline_network::offsets::{CommittedOffset, ConsumerGroupMetadata};

use crate::ClusterSource;

/// A consumer or stream whose offsets a transaction can commit.
pub trait TransactionInput: Send + Sync {
    /// Records that a transaction with this ID has ended without a commit.
    fn note_abort(&self, transactional_id: &str);

    /// Records that a transaction has committed these offsets.
    fn note_commit(&self, offsets: &HashMap<TopicPartition, CommittedOffset>);
}

impl TransactionInput for Mutex<UncommittedRecords> {
    fn note_abort(&self, transactional_id: &str) {
        self.lock().note_abort(transactional_id);
    }

    fn note_commit(&self, offsets: &HashMap<TopicPartition, CommittedOffset>) {
        self.lock().note_commit(offsets);
    }
}

/// A transactional producer.
pub trait TransactionOutput: Send + Sync {
    /// Starts to fence the producer's predecessors, unless it has done so already.
    fn initialize(&self);
}

/// The inputs and outputs of this process.
#[derive(Default)]
pub struct TransactionRegistry {
    inputs: Mutex<Vec<Weak<dyn TransactionInput>>>,
    /// The producers that may not be initialized yet, each with its cluster's address.
    outputs: Mutex<Vec<(String, Weak<dyn TransactionOutput>)>>,
}

impl TransactionRegistry {
    /// Returns this process's registry.
    pub fn get() -> PyResult<&'static TransactionRegistry> {
        strandline_python_runtime::local()
    }

    /// Registers a reader that has a group and does not commit automatically.
    pub fn add_input(&self, input: &Arc<impl TransactionInput + 'static>) {
        let input = Arc::downgrade(input);
        let mut inputs = self.inputs.lock();
        inputs.retain(|known| known.strong_count() > 0);
        inputs.push(input);
    }

    /// Registers a transactional producer.
    pub fn add_output(&self, source: &ClusterSource, output: &Arc<impl TransactionOutput + 'static>) {
        let output = Arc::downgrade(output);
        let mut outputs = self.outputs.lock();
        outputs.retain(|(_, known)| known.strong_count() > 0);
        outputs.push((source.bootstrap(), output));
    }

    /// Unregisters a producer whose owner decides when it fences its predecessors.
    pub fn remove_output(&self, output: &Arc<impl TransactionOutput>) {
        self.outputs.lock().retain(|(_, known)| !std::ptr::addr_eq(known.as_ptr(), Arc::as_ptr(output)));
    }

    /// Initializes the producers of a cluster, because an input starts to read from it.
    pub fn initialize_outputs(&self, source: &ClusterSource) {
        let address = source.bootstrap();
        let outputs: Vec<_> = self.outputs.lock().extract_if(.., |(known, _)| *known == address).collect();
        outputs.iter().filter_map(|(_, output)| output.upgrade()).for_each(|output| output.initialize());
    }

    /// Tells every input that a transaction with this ID has ended without a commit.
    pub fn note_abort(&self, transactional_id: &str) {
        let inputs: Vec<_> = self.inputs.lock().iter().filter_map(Weak::upgrade).collect();
        inputs.iter().for_each(|input| input.note_abort(transactional_id));
    }
}

/// The offsets that a transaction commits on behalf of an input.
pub struct InputOffsets {
    /// The consumer or stream.
    pub input: Arc<dyn TransactionInput>,
    /// The input's identity in its group.
    pub committer: ConsumerGroupMetadata,
    /// The next offset to read in each partition.
    pub offsets: HashMap<TopicPartition, CommittedOffset>,
}
