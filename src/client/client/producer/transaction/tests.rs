//! Step-by-step tests of the transaction state machine, with both protocols.

use strandline_config::ConfigScope;
use strandline_connection::testing::values;
use strandline_protocol::messages::add_offsets_to_txn::AddOffsetsToTxnResponse;
use strandline_protocol::messages::add_partitions_to_txn::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnResponse, AddPartitionsToTxnTopicResult,
};
use strandline_protocol::messages::api_versions::{ApiVersionsResponse, FinalizedFeatureKey};
use strandline_protocol::messages::end_txn::EndTxnResponse;
use strandline_protocol::messages::init_producer_id::InitProducerIdResponse;
use strandline_protocol::messages::txn_offset_commit::{
    TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use strandline_protocol::{ApiKey, ErrorCode, encode_request};

use super::*;

/// A test application with a transactional producer whose id is 42.
struct Program {
    transaction: TxnStateMachine,
    now: Duration,
    /// The level of `transaction.version`.
    level: i16,
    epoch: i16,
}

impl Program {
    fn new(level: i16) -> Program {
        let config = ProducerConfig::new(&values(ConfigScope::Producer, &[("max.block.ms", "5000")])).unwrap();
        let transaction = TxnStateMachine::new("shop", 60_000, &config, 1);
        Program { transaction, now: Duration::from_secs(100), level, epoch: -1 }
    }

    /// Returns the result of a call, if the call has completed.
    fn result(&mut self, ticket: TxnOperationId) -> Option<Result<()>> {
        let results = self.transaction.take_results();
        results.into_iter().find(|(ended, _)| *ended == ticket).map(|(_, result)| result)
    }

    /// Returns the next request, after its backoff.
    fn next(&mut self) -> Option<TxnRequest> {
        let mut call = self.transaction.next_request(self.now);
        if call.is_none() && self.transaction.in_flight.is_none() && self.transaction.due_request().is_some() {
            self.now += Duration::from_secs(1);
            call = self.transaction.next_request(self.now);
        }
        call.map(|call| call.request)
    }

    fn answer(&mut self, response: TxnResponse) {
        self.transaction.on_response(self.now, Ok(response));
    }

    fn lose(&mut self) {
        let error = ClientError::disconnected(&"fake:9092".into(), "the connection broke");
        self.transaction.on_response(self.now, Err(error));
    }

    fn refuse(&mut self, code: ErrorCode) {
        let response = match self.transaction.in_flight.as_ref().unwrap().request {
            InFlightTxnRequest::Features => {
                TxnResponse::Features(ApiVersionsResponse { error_code: code, ..Default::default() })
            }
            InFlightTxnRequest::Init => {
                TxnResponse::Init(InitProducerIdResponse { error_code: code, ..Default::default() })
            }
            InFlightTxnRequest::AddOffsets => {
                TxnResponse::AddOffsets(AddOffsetsToTxnResponse { error_code: code, ..Default::default() })
            }
            InFlightTxnRequest::End { .. } => {
                TxnResponse::End(EndTxnResponse { error_code: code, ..Default::default() })
            }
            InFlightTxnRequest::AddPartitions(_) => {
                let result = AddPartitionsToTxnPartitionResult { partition_error_code: code, ..Default::default() };
                let topic = AddPartitionsToTxnTopicResult { results_by_partition: vec![result], ..Default::default() };
                let results_by_topic_v3_and_below = vec![topic];
                TxnResponse::AddPartitions(AddPartitionsToTxnResponse {
                    results_by_topic_v3_and_below,
                    ..Default::default()
                })
            }
            InFlightTxnRequest::CommitOffsets => {
                let result = TxnOffsetCommitResponsePartition { error_code: code, ..Default::default() };
                let topic = TxnOffsetCommitResponseTopic { partitions: vec![result], ..Default::default() };
                TxnResponse::CommitOffsets(TxnOffsetCommitResponse { topics: vec![topic], ..Default::default() })
            }
        };
        self.answer(response);
    }

    /// Responds to all requests as a healthy coordinator, and returns their API keys.
    fn serve(&mut self) -> Vec<ApiKey> {
        let mut seen = Vec::new();
        while let Some(request) = self.next() {
            seen.push(request.key());
            self.accept(&request);
        }
        seen
    }

    fn accept(&mut self, request: &TxnRequest) {
        let response = match request {
            TxnRequest::Features(_) => {
                let level = FinalizedFeatureKey {
                    name: "transaction.version".into(),
                    max_version_level: self.level,
                    min_version_level: 0,
                };
                let finalized_features = if self.level > 0 { vec![level] } else { Vec::new() };
                TxnResponse::Features(ApiVersionsResponse {
                    finalized_features_epoch: 1,
                    finalized_features,
                    ..Default::default()
                })
            }
            TxnRequest::Init(_) => {
                self.epoch += 1;
                TxnResponse::Init(InitProducerIdResponse {
                    producer_id: 42,
                    producer_epoch: self.epoch,
                    ..Default::default()
                })
            }
            TxnRequest::AddPartitions(_) => TxnResponse::AddPartitions(AddPartitionsToTxnResponse::default()),
            TxnRequest::AddOffsets(_) => TxnResponse::AddOffsets(AddOffsetsToTxnResponse::default()),
            TxnRequest::CommitOffsets(_) => TxnResponse::CommitOffsets(TxnOffsetCommitResponse::default()),
            TxnRequest::End(_) if self.level < 2 => TxnResponse::End(EndTxnResponse::default()),
            TxnRequest::End(_) => {
                self.epoch += 1;
                TxnResponse::End(EndTxnResponse { producer_id: 42, producer_epoch: self.epoch, ..Default::default() })
            }
        };
        self.answer(response);
    }

    fn begin(&mut self) -> Vec<ApiKey> {
        let begun = self.transaction.begin(self.now);
        let mut seen = Vec::new();
        let mut result = self.result(begun);
        if result.is_none() {
            seen = self.serve();
            result = self.result(begun);
        }
        result.unwrap().unwrap();
        seen
    }

    /// Begins a transaction, and writes a record.
    fn write(&mut self) {
        self.begin();
        if !self.transaction.may_write(&partition(0)) {
            assert_eq!(self.serve(), [ApiKey::AddPartitionsToTxn]);
            assert!(self.transaction.may_write(&partition(0)));
        }
        self.transaction.on_batch_sent(self.now);
    }

    fn end(&mut self, committed: bool) -> Result<()> {
        let ended = self.transaction.end(committed, self.now);
        let mut result = self.result(ended);
        if result.is_none() {
            self.serve();
            result = self.result(ended);
        }
        result.unwrap()
    }
}

fn partition(index: i32) -> TopicPartition {
    TopicPartition::new("t", index)
}

fn lost_login() -> ClientError {
    ClientError::kafka(ErrorCode::SASL_AUTHENTICATION_FAILED, "login")
}

const INIT: [ApiKey; 2] = [ApiKey::ApiVersions, ApiKey::InitProducerId];

#[test]
fn end_txn_returns_epoch_for_next_transaction() {
    let mut program = Program::new(2);
    assert_eq!(program.begin(), INIT);
    assert!(program.transaction.may_write(&partition(0)), "the first record adds its partition");
    program.transaction.on_batch_sent(program.now);
    program.end(true).unwrap();
    assert!(program.begin().is_empty());
    assert_eq!(program.transaction.identity(), Some(ProducerIdAndEpoch { id: 42, epoch: 1 }));
    program.end(true).unwrap();
    assert_eq!(program.epoch, 1, "nothing was written, so there is nothing to end");
}

#[test]
fn records_wait_until_their_partition_is_added() {
    let mut program = Program::new(0);
    program.begin();
    assert!(!program.transaction.may_write(&partition(0)) && !program.transaction.may_write(&partition(1)));
    let Some(TxnRequest::AddPartitions(request)) = program.next() else { panic!("the partitions are not added") };
    assert_eq!(request.v3_and_below_topics[0].partitions, [0, 1]);
    program.accept(&TxnRequest::AddPartitions(request));
    assert!(program.transaction.may_write(&partition(0)) && program.serve().is_empty());
}

#[test]
fn partition_is_added_again_after_aborted_transaction() {
    let mut program = Program::new(0);
    program.begin();
    program.transaction.may_write(&partition(0));
    let adding = program.next().unwrap();
    let aborted = program.transaction.end(false, program.now);
    assert!(program.next().is_none() && program.result(aborted).is_none(), "the answer is still missing");
    program.accept(&adding);
    assert_eq!(program.serve(), [ApiKey::EndTxn]);
    program.result(aborted).unwrap().unwrap();
    program.begin();
    assert!(!program.transaction.may_write(&partition(0)));
}

#[test]
fn abort_stops_retrying_add_partitions() {
    let mut program = Program::new(0);
    program.begin();
    program.transaction.may_write(&partition(0));
    program.next().unwrap();
    program.refuse(ErrorCode::CONCURRENT_TRANSACTIONS);
    program.end(false).unwrap();
    assert!(program.begin().is_empty(), "the coordinator does not know of the transaction");
}

#[test]
fn possibly_delayed_request_forces_epoch_bump() {
    let mut program = Program::new(0);
    program.begin();
    program.transaction.may_write(&partition(0));
    program.next().unwrap();
    program.lose();
    let aborted = program.transaction.end(false, program.now);
    assert!(matches!(program.next(), Some(TxnRequest::End(_))));
    program.refuse(ErrorCode::INVALID_TXN_STATE);
    program.result(aborted).unwrap().unwrap();
    assert_eq!(program.begin(), [ApiKey::EndTxn, ApiKey::ApiVersions, ApiKey::InitProducerId]);
}

#[test]
fn transaction_with_failed_record_cannot_commit() {
    for level in [0, 2] {
        let mut program = Program::new(level);
        program.write();
        program.transaction.on_record_failed(lost_login(), false, program.now);
        assert!(!program.transaction.accepts_records());
        let error = program.end(true).unwrap_err();
        assert_eq!(error.code(), Some(ErrorCode::TRANSACTION_ABORTABLE));
        assert!(error.to_string().contains("nothing is committed"), "{error}");
        program.end(false).unwrap();
        program.write();
        program.end(true).unwrap();
    }
}

#[test]
fn possibly_delayed_batch_forces_epoch_bump() {
    let mut program = Program::new(1);
    program.write();
    program.transaction.on_record_failed(ClientError::timeout("delivery", Duration::ZERO), true, program.now);
    program.end(false).unwrap();
    program.begin();
    assert_eq!(program.transaction.identity(), Some(ProducerIdAndEpoch { id: 42, epoch: 1 }));
}

#[test]
fn commit_error_reports_transaction_timeout() {
    for (level, code) in
        [(2, ErrorCode::INVALID_TXN_STATE), (2, ErrorCode::PRODUCER_FENCED), (0, ErrorCode::PRODUCER_FENCED)]
    {
        let mut program = Program::new(level);
        program.write();
        program.now += Duration::from_secs(61);
        let committed = program.transaction.end(true, program.now);
        program.next().unwrap();
        program.refuse(code);
        assert_eq!(program.serve().len(), usize::from(level == 2), "an abort shows that there is no other producer");
        let error = program.result(committed).unwrap().unwrap_err();
        let text = error.to_string();
        assert!(text.contains("longer than transaction.timeout.ms (60000 ms)") && !text.contains("another"), "{text}");
        // With the older protocol, the epoch of the aborted transaction is not known.
        assert_eq!(program.end(false).is_ok(), level == 2);
        assert_eq!(program.transaction.fatal_error.is_some(), level == 0);
    }
}

#[test]
fn record_error_reports_transaction_timeout() {
    let mut program = Program::new(2);
    program.write();
    program.now += Duration::from_secs(61);
    let error = ClientError::kafka(ErrorCode::INVALID_PRODUCER_EPOCH, "produce to t-0");
    let error = program.transaction.on_record_failed(error, true, program.now).to_string();
    assert!(error.contains("the transaction was open for longer than"), "{error}");
    assert!(program.end(true).unwrap_err().to_string().contains("longer than"));
}

#[test]
fn fenced_producer_fails_permanently() {
    let mut program = Program::new(2);
    program.write();
    let committed = program.transaction.end(true, program.now);
    program.next().unwrap();
    program.refuse(ErrorCode::PRODUCER_FENCED);
    assert!(matches!(program.next(), Some(TxnRequest::End(request)) if !request.committed));
    program.refuse(ErrorCode::PRODUCER_FENCED);
    let error = program.result(committed).unwrap().unwrap_err();
    assert!(error.to_string().contains("another producer"), "{error}");
    let begun = program.transaction.begin(program.now);
    assert_eq!(program.result(begun).unwrap().unwrap_err().code(), Some(ErrorCode::PRODUCER_FENCED));
}

#[test]
fn commit_with_lost_response_can_be_retried() {
    let mut program = Program::new(2);
    program.write();
    let committed = program.transaction.end(true, program.now);
    program.next().unwrap();
    program.lose();
    program.now += Duration::from_secs(6);
    assert!(program.next().is_none());
    assert!(program.result(committed).unwrap().is_err());
    assert!(program.end(false).is_err(), "it may be committed");
    program.end(true).unwrap();
}

#[test]
fn begin_aborts_previous_commit_with_unknown_outcome() {
    for (level, was_committed) in [(2, false), (2, true), (0, false), (0, true)] {
        let mut program = Program::new(level);
        program.write();
        program.transaction.end(true, program.now);
        program.next().unwrap();
        program.lose();
        program.now += Duration::from_secs(6);
        assert!(program.next().is_none());
        let begun = program.transaction.begin(program.now);
        assert!(matches!(program.next(), Some(TxnRequest::End(request)) if !request.committed));
        if was_committed {
            program.refuse(ErrorCode::INVALID_TXN_STATE);
        } else {
            program.accept(&TxnRequest::End(Default::default()));
        }
        let rest = program.serve();
        match (level, was_committed) {
            (2, true) => assert_eq!(rest, [ApiKey::EndTxn], "the repeated commit returns the epoch"),
            (2, false) => assert!(rest.is_empty()),
            _ => assert_eq!(rest, INIT),
        }
        program.result(begun).unwrap().unwrap();
    }
}

#[test]
fn a_commit_includes_all_offsets_or_fails() {
    for level in [0, 2] {
        let mut program = Program::new(level);
        let offsets = TxnOffsets::from([(partition(0), strandline_network::offsets::CommittedOffset::new(7))]);
        program.begin();
        program.transaction.send_offsets(&ConsumerGroupMetadata::non_member("g"), &offsets, program.now);
        let committed = program.transaction.end(true, program.now);
        let expected = [ApiKey::AddOffsetsToTxn, ApiKey::TxnOffsetCommit, ApiKey::EndTxn];
        assert_eq!(program.serve(), expected[usize::from(level == 2)..]);
        program.result(committed).unwrap().unwrap();

        program.write();
        let sent = program.transaction.send_offsets(&ConsumerGroupMetadata::non_member("g"), &offsets, program.now);
        while !matches!(program.next(), Some(TxnRequest::CommitOffsets(_))) {
            program.accept(&TxnRequest::AddOffsets(Default::default()));
        }
        program.refuse(ErrorCode::ILLEGAL_GENERATION);
        assert_eq!(program.result(sent).unwrap().unwrap_err().code(), Some(ErrorCode::ILLEGAL_GENERATION));
        assert_eq!(program.end(true).unwrap_err().code(), Some(ErrorCode::TRANSACTION_ABORTABLE));
    }
}

/// The highest versions of InitProducerId, AddPartitionsToTxn, AddOffsetsToTxn, TxnOffsetCommit, EndTxn and ApiVersions
/// in Kafka 2.0, 2.8 and 3.5.
const BROKERS: [[i16; 6]; 3] = [[1, 1, 1, 1, 1, 2], [4, 3, 3, 3, 3, 3], [4, 3, 3, 3, 3, 3]];

#[test]
fn older_brokers_can_read_all_requests() {
    for versions in BROKERS {
        let mut program = Program::new(0);
        let committer = ConsumerGroupMetadata {
            group: "g".into(),
            generation: 3,
            member_id: "m".into(),
            instance_id: Some("i".into()),
        };
        let offset = strandline_network::offsets::CommittedOffset {
            leader_epoch: 5,
            ..strandline_network::offsets::CommittedOffset::new(7)
        };
        let mut seen = 0;
        for _ in 0..2 {
            program.transaction.begin(program.now);
            let mut is_open = false;
            loop {
                if program.transaction.accepts_records() && !std::mem::replace(&mut is_open, true) {
                    program.transaction.may_write(&partition(0));
                    program.transaction.send_offsets(&committer, &[(partition(0), offset.clone())].into(), program.now);
                }
                let Some(call) = program.transaction.next_request(program.now) else {
                    if !program.transaction.is_committable() {
                        break;
                    }
                    program.transaction.on_record_failed(lost_login(), true, program.now);
                    program.transaction.end(false, program.now);
                    continue;
                };
                let mut request = call.request;
                let key = request.key();
                let apis = [ApiKey::InitProducerId, ApiKey::AddPartitionsToTxn, ApiKey::AddOffsetsToTxn];
                let apis = [&apis[..], &[ApiKey::TxnOffsetCommit, ApiKey::EndTxn, ApiKey::ApiVersions]].concat();
                let version = versions[apis.iter().position(|api| *api == key).unwrap()].min(call.max_version);
                request.downgrade_to(version);
                let encoded = match &request {
                    TxnRequest::Features(request) => encode_request(request, version, 1, None),
                    TxnRequest::Init(request) => encode_request(request, version, 1, None),
                    TxnRequest::AddPartitions(request) => encode_request(request, version, 1, None),
                    TxnRequest::AddOffsets(request) => encode_request(request, version, 1, None),
                    TxnRequest::CommitOffsets(request) => encode_request(request, version, 1, None),
                    TxnRequest::End(request) => encode_request(request, version, 1, None),
                };
                encoded.unwrap_or_else(|error| panic!("{key} {version}: {error}"));
                program.accept(&request);
                seen += 1;
            }
        }
        assert!(seen > 10, "{seen}");
    }
}
