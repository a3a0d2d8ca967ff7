//! Tests the batch scheduler against a broker that checks sequence numbers like Kafka.

mod invalid;
mod log;

use strandline_common::clock::{Clock, ManualClock};
use strandline_config::ConfigScope;
use strandline_connection::testing::{metadata, values};
use strandline_network::config::ProducerConfig;
use strandline_protocol::messages::metadata::{MetadataRequest, MetadataResponseTopic};
use strandline_protocol::messages::produce::{
    BatchIndexAndErrorMessage, PartitionProduceResponse, ProduceResponse, TopicProduceResponse,
};
use strandline_record::Batch;

use super::*;
use crate::producer::accumulator::RecordAccumulator;
use crate::producer::{DeliveredRecord, ProducerRecord, RecordDeliveryFuture};

/// A producer for the partition `t-0`, whose leader is broker 1.
struct Bench {
    clock: Arc<ManualClock>,
    accumulator: RecordAccumulator,
    partitions: ProduceBatchScheduler,
    view: MetadataSnapshot,
    /// The throttle time in the broker's responses.
    throttle_time_ms: i32,
}

/// The epoch, first sequence number and first value of a batch.
type Seen = (i16, i32, String);

impl Bench {
    /// Creates a producer that sends each record in its own batch.
    fn new(pairs: &[(&str, &str)]) -> Bench {
        let pairs = [&[("batch.size", "1"), ("linger.ms", "0"), ("delivery.timeout.ms", "5000")], pairs].concat();
        let pairs = [&pairs[..], &[("request.timeout.ms", "1000")]].concat();
        let config = ProducerConfig::new(&values(ConfigScope::Producer, &pairs)).unwrap();
        let clock = ManualClock::new(1_000_000);
        let accumulator = RecordAccumulator::new(config.clone(), clock.clone(), 1);
        accumulator.set_partitions(&"t".into(), Uuid::ZERO, 1);
        let view = MetadataSnapshot::default().merged_with(&metadata(&MetadataRequest::default(), 1), true);
        let mut bench =
            Bench { clock, accumulator, partitions: ProduceBatchScheduler::new(config, 1), view, throttle_time_ms: 0 };
        bench.partitions.identity = Some(ProducerIdAndEpoch { id: 42, epoch: 0 });
        bench
    }

    fn now(&self) -> Duration {
        self.clock.monotonic()
    }

    fn advance_ms(&mut self, millis: u64) {
        self.clock.advance(Duration::from_millis(millis));
        self.partitions.expire_batches(self.clock.monotonic(), |_, _| None);
        self.deliver();
    }

    fn send(&mut self, value: &str) -> RecordDeliveryFuture {
        let record = ProducerRecord {
            topic: "t",
            partition: Some(0),
            value: Some(value.as_bytes()),
            ..ProducerRecord::default()
        };
        self.accumulator.append(&record, || None).unwrap()
    }

    /// Returns the next request to any broker.
    fn next(&mut self) -> Option<(NodeId, Vec<InFlightBatch>)> {
        self.partitions.activate_ready_queues(self.accumulator.take_ready_queues());
        let turn = ProducerSendContext { now: self.now(), view: &self.view, skips_linger: false };
        let next = self.partitions.next_requests(&turn, |_| true, |_, _| true).pop();
        self.deliver();
        next
    }

    /// Sends all batches that can be sent now.
    fn all(&mut self) -> Vec<Vec<InFlightBatch>> {
        std::iter::from_fn(|| self.next()).map(|(_, sent)| sent).collect()
    }

    /// Advances the clock through the backoff, and returns the next request with a summary of its batch.
    fn next_after_backoff(&mut self) -> (Vec<InFlightBatch>, Seen) {
        for _ in 0..100 {
            if let Some((_, sent)) = self.next() {
                let seen = seen(&sent);
                return (sent, seen);
            }
            self.advance_ms(20);
        }
        panic!("there is no request");
    }

    fn answer(&mut self, sent: Vec<InFlightBatch>, result: std::result::Result<i64, ErrorCode>) {
        let (error_code, base_offset) = result.map_or_else(|code| (code, -1), |offset| (ErrorCode::NONE, offset));
        self.respond(sent, PartitionProduceResponse { error_code, base_offset, ..Default::default() });
    }

    /// Rejects a batch because of the records at these indexes.
    fn reject(&mut self, sent: Vec<InFlightBatch>, indexes: &[i32]) {
        let culprit = |index: &i32| BatchIndexAndErrorMessage {
            batch_index: *index,
            batch_index_error_message: Some("no key".into()),
        };
        let record_errors = indexes.iter().map(culprit).collect();
        let error_code = ErrorCode::INVALID_RECORD;
        self.respond(sent, PartitionProduceResponse { error_code, record_errors, ..Default::default() });
    }

    fn respond(&mut self, sent: Vec<InFlightBatch>, partition: PartitionProduceResponse) {
        let topic =
            TopicProduceResponse { name: "t".into(), partition_responses: vec![partition], ..Default::default() };
        let response =
            ProduceResponse { responses: vec![topic], throttle_time_ms: self.throttle_time_ms, ..Default::default() };
        self.partitions.on_produce_response(self.now(), sent, Ok(response));
        self.deliver();
    }

    fn lose(&mut self, sent: Vec<InFlightBatch>) {
        let error = ClientError::disconnected(&"fake:9092".into(), "the connection broke");
        self.partitions.on_produce_response(self.now(), sent, Err(error));
        self.deliver();
    }

    fn deliver(&mut self) {
        let results = self.partitions.take_results();
        results.topics_needing_limits.iter().for_each(|topic| self.partitions.set_max_batch_size(topic, 1_000_000));
        for done in results.completed {
            self.accumulator.release_batch(&done.delivery, done.reserved_bytes);
            done.delivery.complete(done.outcome);
        }
    }

    /// Writes a first record, so that the broker knows the producer.
    fn begin(&mut self) {
        let first = self.send("0");
        let sent = self.all().remove(0);
        self.answer(sent, Ok(0));
        assert_eq!(offset(&first), Some(0));
    }
}

fn seen(sent: &[InFlightBatch]) -> Seen {
    let batch = Batch::parse(&sent[0].sealed.bytes).unwrap();
    let body = batch.body(1 << 20).unwrap();
    let value = body.iter().next().unwrap().unwrap().value.unwrap().to_vec();
    (batch.producer_epoch(), batch.base_sequence(), String::from_utf8(value).unwrap())
}

fn offset(delivery: &RecordDeliveryFuture) -> Option<i64> {
    delivery.result().unwrap().unwrap().offset
}

fn error(delivery: &RecordDeliveryFuture) -> ClientError {
    delivery.result().unwrap().unwrap_err()
}

const OUT_OF_ORDER: ErrorCode = ErrorCode::OUT_OF_ORDER_SEQUENCE_NUMBER;

/// How a broker responds to the batches of [`batch_sizes`].
#[derive(Default)]
struct Responses {
    millis: u64,
    /// The number of the request that is rejected as too large, counting from 1.
    too_large: usize,
    throttle_time_ms: i32,
}

/// Returns a producer with the default `batch.size` and `linger.ms`, and these other settings.
fn with_default_batches(pairs: &[(&str, &str)]) -> Bench {
    let defaults = [("batch.size", "16384"), ("linger.ms", "5"), ("delivery.timeout.ms", "6000000")];
    let mut bench = Bench::new(&[&defaults, pairs].concat());
    bench.partitions.config.may_grow_batches = true;
    bench
}

/// Buffers 3 MB, and then sends one request at a time. Checks the offsets, and returns each batch's size in kB.
fn batch_sizes(mut bench: Bench, responses: &Responses) -> Vec<usize> {
    let deliveries: Vec<RecordDeliveryFuture> = (0..3000).map(|number| bench.send(&format!("{number:1000}"))).collect();
    let done = Arc::new(std::sync::atomic::AtomicUsize::new(0));
    for delivery in &deliveries {
        let delivery = delivery.clone();
        let done = done.clone();
        delivery.clone().on_batch_done(move || _ = done.fetch_add(delivery.is_done().into(), Ordering::Relaxed));
    }

    bench.throttle_time_ms = responses.throttle_time_ms;
    bench.advance_ms(5);
    let mut sizes = Vec::new();
    let mut end = 0;
    while let Some((_, sent)) = bench.next() {
        assert_eq!(seen(&sent), (0, end, format!("{end:1000}")));
        bench.advance_ms(responses.millis);
        sizes.push(sent[0].sealed.uncompressed_size / 1000);
        let result =
            if sizes.len() == responses.too_large { Err(ErrorCode::MESSAGE_TOO_LARGE) } else { Ok(end.into()) };
        end += if result.is_ok() { sent[0].sealed.record_count } else { 0 };
        bench.answer(sent, result);
    }
    assert!(deliveries.iter().map(offset).eq((0..3000).map(Some)));
    assert_eq!(done.load(Ordering::Relaxed), 3000);
    sizes
}

#[test]
fn all_waiting_records_share_a_batch_at_any_latency() {
    for millis in [0, 2, 100] {
        for codec in ["none", "lz4"] {
            let bench = with_default_batches(&[("compression.type", codec)]);
            assert_eq!(batch_sizes(bench, &Responses { millis, ..Responses::default() }), [16, 64, 242, 953, 985, 767]);
        }
    }
}

#[test]
fn an_explicit_batch_size_is_kept() {
    let bench = Bench::new(&[("batch.size", "16384")]);
    assert_eq!(batch_sizes(bench, &Responses::default()).into_iter().max(), Some(16));
}

#[test]
fn a_slow_link_or_a_quota_keeps_batches_small() {
    let slow = Responses { millis: 2000, ..Responses::default() };
    let throttled = Responses { throttle_time_ms: 2000, ..Responses::default() };
    for responses in [slow, throttled] {
        assert_eq!(batch_sizes(with_default_batches(&[]), &responses).into_iter().max(), Some(16));
    }
}

#[test]
fn batches_stay_smaller_after_one_was_too_large() {
    let sizes = batch_sizes(with_default_batches(&[]), &Responses { too_large: 3, ..Responses::default() });
    assert!(sizes[5..].iter().all(|size| *size <= sizes[2] / 2), "{sizes:?}");
}

#[test]
fn bulk_rows_expire_only_after_partition_stops_progressing() {
    let mut bench = Bench::new(&[]);
    bench.partitions.set_bulk_mode(Some(Duration::ZERO));
    let deliveries = ["0", "1", "2", "3"].map(|value| bench.send(value));
    for index in 0..3 {
        let (_, sent) = bench.next().unwrap();
        bench.advance_ms(4000);
        bench.answer(sent, Ok(index));
    }
    assert!(!deliveries[3].is_done());

    bench.advance_ms(5001);
    assert!(matches!(error(&deliveries[3]), ClientError::Timeout { .. }));
}

#[test]
fn batches_after_expired_batch_keep_sequence_numbers() {
    let mut bench = Bench::new(&[]);
    bench.begin();
    let first = bench.send("1");
    let sent = bench.all();
    bench.advance_ms(2500);
    let others = [bench.send("2"), bench.send("3")];
    let later = bench.all();
    assert_eq!(later.iter().map(|sent| seen(sent)).collect::<Vec<_>>(), [(0, 2, "2".into()), (0, 3, "3".into())]);
    // The leader has appended all three batches, but times out waiting for its followers.
    sent.into_iter().chain(later).for_each(|sent| bench.answer(sent, Err(ErrorCode::REQUEST_TIMED_OUT)));
    bench.advance_ms(2600);
    assert!(matches!(error(&first), ClientError::Timeout { .. }));
    let next = bench.send("4");
    for (sequence, value) in [(2, "2"), (3, "3"), (4, "4")] {
        let (sent, seen) = bench.next_after_backoff();
        assert_eq!(seen, (0, sequence, value.to_owned()));
        bench.answer(sent, Ok(sequence.into()));
    }
    assert_eq!(others.iter().chain([&next]).map(offset).collect::<Vec<_>>(), [Some(2), Some(3), Some(4)]);
}

#[test]
fn batches_after_failed_batch_continue_under_new_epoch() {
    let mut bench = Bench::new(&[]);
    bench.begin();
    let deliveries = ["1", "2", "3"].map(|value| bench.send(value));
    let codes = [ErrorCode::TOPIC_AUTHORIZATION_FAILED, OUT_OF_ORDER, OUT_OF_ORDER];
    for (sent, code) in bench.all().into_iter().zip(codes) {
        bench.answer(sent, Err(code));
    }
    assert_eq!(error(&deliveries[0]).code(), Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED));
    for (sequence, value) in [(0, "2"), (1, "3")] {
        let (sent, seen) = bench.next_after_backoff();
        assert_eq!(seen, (1, sequence, value.to_owned()));
        bench.answer(sent, Ok(1 + i64::from(sequence)));
    }
    assert_eq!(deliveries[1..].iter().map(offset).collect::<Vec<_>>(), [Some(1), Some(2)]);
}

#[test]
fn rejected_batch_fails_if_earlier_attempt_may_still_arrive() {
    let mut bench = Bench::new(&[]);
    bench.begin();
    let deliveries = ["1", "2", "3"].map(|value| bench.send(value));
    let mut sent = bench.all().into_iter();
    bench.answer(sent.next().unwrap(), Err(ErrorCode::INVALID_RECORD));
    bench.lose(sent.next().unwrap());
    bench.answer(sent.next().unwrap(), Err(OUT_OF_ORDER));
    for value in ["2", "3"] {
        let (sent, seen) = bench.next_after_backoff();
        assert_eq!((seen.0, &*seen.2), (0, value));
        bench.answer(sent, Err(OUT_OF_ORDER));
    }
    let (sent, seen) = bench.next_after_backoff();
    assert_eq!(seen, (1, 0, "3".to_owned()), "the broker has refused each attempt");
    bench.answer(sent, Ok(1));
    let uncertain = error(&deliveries[1]).to_string();
    assert!(uncertain.contains("the log may have the records"), "{uncertain}");
    assert_eq!(offset(&deliveries[2]), Some(1));
}

#[test]
fn batch_forgotten_by_restarted_broker_is_confirmed_by_next_batch() {
    let mut bench = Bench::new(&[]);
    bench.begin();
    let deliveries = ["1", "2"].map(|value| bench.send(value));
    bench.all().into_iter().for_each(|sent| bench.lose(sent));
    let (sent, _) = bench.next_after_backoff();
    bench.answer(sent, Err(OUT_OF_ORDER));
    assert!(!deliveries[0].is_done(), "the broker may have it");
    let (sent, seen) = bench.next_after_backoff();
    assert_eq!(seen, (0, 2, "2".to_owned()));
    bench.answer(sent, Ok(2));
    assert_eq!(deliveries.iter().map(offset).collect::<Vec<_>>(), [None, Some(2)]);
}

/// The broker has forgotten the producer, so it accepts the second batch without the first one.
#[test]
fn overtaken_batch_is_not_reported_as_written() {
    let mut bench = Bench::new(&[]);
    bench.begin();
    let deliveries = ["1", "2", "3"].map(|value| bench.send(value));
    let answers = [Err(ErrorCode::NOT_LEADER_OR_FOLLOWER), Ok(10), Err(ErrorCode::REQUEST_TIMED_OUT)];
    bench.all().into_iter().zip(answers).for_each(|(sent, answer)| bench.answer(sent, answer));
    for answer in [Err(OUT_OF_ORDER), Ok(20)] {
        let (sent, _) = bench.next_after_backoff();
        bench.answer(sent, answer);
    }
    assert_eq!(error(&deliveries[0]).code(), Some(OUT_OF_ORDER));
    assert_eq!(deliveries[1..].iter().map(offset).collect::<Vec<_>>(), [Some(10), Some(20)]);
}

#[test]
fn batch_is_not_reported_as_written_if_offsets_leave_no_room() {
    let mut bench = Bench::new(&[]);
    bench.begin();
    let deliveries = ["1", "2"].map(|value| bench.send(value));
    bench.all().into_iter().for_each(|sent| bench.lose(sent));
    for answer in [Err(OUT_OF_ORDER), Ok(1)] {
        let (sent, _) = bench.next_after_backoff();
        bench.answer(sent, answer);
    }
    assert_eq!((error(&deliveries[0]).code(), offset(&deliveries[1])), (Some(OUT_OF_ORDER), Some(1)));
}

#[test]
fn retried_batch_is_sent_alone() {
    let mut bench = Bench::new(&[]);
    bench.begin();
    bench.send("1");
    let sent = bench.all().remove(0);
    bench.answer(sent, Err(ErrorCode::UNKNOWN_TOPIC_ID));
    let _waiting = ["2", "3"].map(|value| bench.send(value));
    let (sent, _) = bench.next_after_backoff();
    assert!(bench.next().is_none());
    bench.answer(sent, Ok(0));
    assert_eq!(bench.all().len(), 2);
}

#[test]
fn at_most_four_batches_follow_a_retried_batch() {
    let mut bench = Bench::new(&[]);
    bench.begin();
    let _first = ["1", "2", "3"].map(|value| bench.send(value));
    let mut sent = bench.all().into_iter();
    bench.answer(sent.next().unwrap(), Err(ErrorCode::REQUEST_TIMED_OUT));
    sent.zip(2..).for_each(|(sent, offset)| bench.answer(sent, Ok(offset)));
    let (retried, _) = bench.next_after_backoff();

    let _later = ["4", "5", "6", "7"].map(|value| bench.send(value));
    for offset in [4, 5] {
        let (_, sent) = bench.next().unwrap();
        bench.answer(sent, Ok(offset));
    }
    assert!(bench.next().is_none());

    bench.answer(retried, Ok(1));
    assert_eq!(bench.all().len(), 2);
}

#[test]
fn sequence_numbers_survive_stale_metadata_without_partition() {
    let mut bench = Bench::new(&[]);
    bench.begin();
    bench.send("1");
    let view = std::mem::take(&mut bench.view);
    bench.accumulator.set_partitions(&"t".into(), Uuid::ZERO, 0);
    assert!(bench.next().is_none());
    bench.view = view;
    bench.accumulator.set_partitions(&"t".into(), Uuid::ZERO, 1);
    bench.send("2");
    assert_eq!(bench.all().iter().map(|sent| seen(sent)).collect::<Vec<_>>(), [(0, 1, "1".into()), (0, 2, "2".into())]);
}

#[test]
fn leader_change_waits_for_in_flight_batches() {
    let mut bench = Bench::new(&[]);
    bench.begin();
    bench.send("1");
    let sent = bench.all().remove(0);
    bench.send("2");
    let mut response = metadata(&MetadataRequest::default(), 1);
    (response.topics[0].partitions[0].leader_id, response.topics[0].partitions[0].leader_epoch) = (2, 2);
    bench.view = bench.view.merged_with(&response, true);
    assert!(bench.next().is_none());
    bench.lose(sent);
    assert_eq!(bench.next_after_backoff().1, (0, 1, "1".to_owned()));
}

#[test]
fn responses_are_matched_by_name_for_topics_without_ids() {
    let mut bench = Bench::new(&[]);
    bench.accumulator.set_partitions(&"u".into(), Uuid::ZERO, 1);
    let mut response = metadata(&MetadataRequest::default(), 1);
    response.topics[0].topic_id = Uuid::ZERO;
    response.topics.push(MetadataResponseTopic { name: Some("u".into()), ..response.topics[0].clone() });
    bench.view = MetadataSnapshot::default().merged_with(&response, true);
    let deliveries = ["t", "u"].map(|topic| {
        let record = ProducerRecord { topic, partition: Some(0), value: Some(b"v"), ..ProducerRecord::default() };
        bench.accumulator.append(&record, || None).unwrap()
    });
    let sent = bench.all().remove(0);
    let topic = |(name, base_offset): (&str, i64)| {
        let partition = PartitionProduceResponse { base_offset, ..Default::default() };
        TopicProduceResponse { name: name.into(), partition_responses: vec![partition], ..Default::default() }
    };
    let responses = [("u", 7), ("t", 3)].map(topic).to_vec();
    bench.partitions.on_produce_response(bench.now(), sent, Ok(ProduceResponse { responses, ..Default::default() }));
    bench.deliver();
    assert_eq!(deliveries.each_ref().map(offset), [Some(3), Some(7)]);
}

#[test]
fn failure_of_last_batch_bumps_epoch() {
    let mut bench = Bench::new(&[]);
    bench.begin();
    let last = bench.send("1");
    let sent = bench.all().remove(0);
    bench.advance_ms(6000);
    bench.lose(sent);
    assert!(last.result().unwrap().is_err());
    bench.send("2");
    assert_eq!(bench.next_after_backoff().1, (1, 0, "2".to_owned()));
}

#[test]
fn fail_waiting_with_keeps_sent_fails_only_unsent_batches() {
    let mut bench = Bench::new(&[("transactional.id", "a")]);
    bench.accumulator.transactions = None;
    let sent = bench.send("0");
    let request = bench.all().remove(0);
    bench.lose(request);
    let unsent = bench.send("1");
    bench.partitions.activate_ready_queues(bench.accumulator.take_ready_queues());
    bench.partitions.fail_waiting(&ClientError::invalid("aborted"), super::FailureScope::NeverSent);
    bench.partitions.set_identity(None);
    bench.deliver();
    assert!(unsent.is_done() && !sent.is_done());
    let (request, seen) = bench.next_after_backoff();
    assert_eq!(seen, (0, 0, "0".to_owned()));
    bench.answer(request, Ok(0));
    assert_eq!(offset(&sent), Some(0));
}

#[test]
fn random_faults_cause_no_loss_duplication_or_reordering() {
    for seed in 0..150 {
        log::run(seed, log::Scenario::Faults);
    }
}

#[test]
fn repeated_timeouts_fail_no_written_record() {
    for seed in strandline_common::soak::seed_range("STRANDLINE_SEEDS", 50) {
        log::run(seed, log::Scenario::Timeouts);
    }
}

#[test]
fn invalid_records_do_not_fail_valid_records() {
    for seed in 0..150 {
        log::run(seed, log::Scenario::InvalidRecords);
    }
}

#[test]
fn invalid_records_and_faults_cause_no_loss_duplication_or_reordering() {
    for seed in strandline_common::soak::seed_range("STRANDLINE_SEEDS", 500) {
        log::run(seed, log::Scenario::Both);
    }
}

/// Sends `per_milli` records of 10 kB in each of 100 ms, to a broker that responds after 2 ms. Returns the number of
/// requests, and the longest time from a record's `send` to its acknowledgement.
fn stream_at_two_millis(mut bench: Bench, per_milli: usize) -> (usize, Duration) {
    let value = "x".repeat(10_000);
    let mut in_flight = std::collections::VecDeque::<Vec<InFlightBatch>>::new();
    let mut requests = 0;
    let mut written = 0;
    let mut max_latency = Duration::ZERO;
    for milli in 0..120 {
        for _ in 0..if milli < 100 { per_milli } else { 0 } {
            bench.send(&value);
        }
        let now = bench.now();
        while let Some(sent) = in_flight.pop_front_if(|sent| now >= sent[0].sent_at + Duration::from_millis(2)) {
            max_latency = max_latency.max(now - sent[0].sealed.created_at);
            let base_offset = written;
            written += i64::from(sent[0].sealed.record_count);
            bench.answer(sent, Ok(base_offset));
        }

        let sent = bench.all();
        requests += sent.len();
        in_flight.extend(sent);
        bench.advance_ms(1);
    }
    assert_eq!(written, 100 * per_milli as i64);
    (requests, max_latency)
}

#[test]
fn large_records_at_two_milliseconds_need_few_requests() {
    // 50 MB need at least 51 batches. The others are sent while the limit is still growing.
    let (requests, _) = stream_at_two_millis(with_default_batches(&[]), 50);
    assert!(requests <= 65, "{requests}");
}

#[test]
fn a_batch_below_the_limit_is_sent_after_the_linger_time() {
    let (_, max_latency) = stream_at_two_millis(with_default_batches(&[]), 1);
    assert_eq!(max_latency, Duration::from_millis(5 + 2));
}

#[test]
fn a_growing_batch_stays_within_the_buffer_and_is_sent_when_it_is_full() {
    let mut bench = with_default_batches(&[("buffer.memory", "100000"), ("linger.ms", "1000")]);
    bench.send("first");
    let queue = bench.accumulator.take_ready_queues().remove(0);
    queue.size_limit.store(1_000_000, Ordering::Relaxed);

    let value = [0; 1000];
    let record = ProducerRecord { topic: "t", value: Some(&value), ..ProducerRecord::default() };
    let accepted = std::iter::from_fn(|| bench.accumulator.append(&record, || None).ok()).count();
    assert!((50..100).contains(&accepted), "{accepted}");
    assert!(bench.accumulator.is_flush_in_progress());
}

#[test]
fn a_partition_whose_last_batch_was_acknowledged_needs_no_connection() {
    let mut bench = Bench::new(&[]);
    let _delivery = bench.send("a");
    let (_, sent) = bench.next().unwrap();
    bench.answer(sent, Ok(0));

    let turn = ProducerSendContext { now: bench.now(), view: &bench.view, skips_linger: false };
    let requests = bench.partitions.next_requests(&turn, |node| panic!("asked for broker {node}"), |_, _| true);

    assert!(requests.is_empty());
}
