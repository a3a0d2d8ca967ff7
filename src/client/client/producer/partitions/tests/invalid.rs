//! Batches in which the broker identifies invalid records.

use super::*;

fn started(pairs: &[(&str, &str)]) -> Bench {
    let mut bench = Bench::new(&[&[("batch.size", "1000")], pairs].concat());
    bench.begin();
    bench
}

fn send_batch<const N: usize>(bench: &mut Bench, values: [&str; N]) -> ([RecordDeliveryFuture; N], Vec<InFlightBatch>) {
    let deliveries = values.map(|value| bench.send(value));
    (deliveries, bench.all().remove(0))
}

fn assert_collateral(delivery: &RecordDeliveryFuture) {
    let error = error(delivery);
    assert!(matches!(error, ClientError::Collateral(_)), "{error}");
    assert!(error.to_string().contains("no key"), "{error}");
}

#[test]
fn valid_records_and_later_batches_are_renumbered_without_backoff() {
    let mut bench = started(&[("retries", "1")]);
    let ([bad, a, worse, b], first) = send_batch(&mut bench, ["bad", "a", "worse", "b"]);
    let ([c], second) = send_batch(&mut bench, ["c"]);
    bench.reject(first, &[2, 0, 2]);
    assert!(bench.next().is_none(), "the second batch is still in flight");
    bench.answer(second, Err(OUT_OF_ORDER));
    for (sequence, value) in [(0, "a"), (2, "c")] {
        let sent = bench.all().remove(0);
        assert_eq!(seen(&sent), (1, sequence, value.to_owned()));
        bench.answer(sent, Ok(1 + i64::from(sequence)));
    }
    assert_eq!([&a, &b, &c].map(offset), [Some(1), Some(2), Some(3)]);
    for invalid in [bad, worse] {
        assert_eq!(error(&invalid).to_string(), "produce to t-0: no key (INVALID_RECORD)");
    }
}

#[test]
fn valid_records_fail_if_an_earlier_attempt_may_have_been_written() {
    let mut bench = started(&[]);
    let ([_, valid], sent) = send_batch(&mut bench, ["bad", "a"]);
    bench.lose(sent);
    let (sent, _) = bench.next_after_backoff();
    bench.reject(sent, &[0]);
    assert_collateral(&valid);
    assert!(error(&valid).to_string().contains("the log may have the records"));
}

#[test]
fn valid_records_fail_if_a_newer_batch_has_overtaken_them() {
    for idempotent in ["true", "false"] {
        let mut bench = started(&[("enable.idempotence", idempotent)]);
        let ([_, valid], first) = send_batch(&mut bench, ["bad", "a"]);
        let (_, second) = send_batch(&mut bench, ["b"]);
        bench.reject(first, &[0]);
        bench.answer(second, Ok(1));
        assert!(bench.next().is_none());
        assert_collateral(&valid);
    }
}

#[test]
fn without_idempotence_the_newest_batch_is_resent() {
    let mut bench = started(&[("enable.idempotence", "false"), ("retries", "0")]);
    let ([_, _, valid], mut sent) = send_batch(&mut bench, ["bad", "worse", "a"]);
    for _ in 0..2 {
        bench.reject(sent, &[0]);
        sent = bench.all().remove(0);
    }
    bench.answer(sent, Ok(1));
    assert_eq!(offset(&valid), Some(1));
}

#[test]
fn indexes_outside_the_batch_fail_the_whole_batch() {
    let mut bench = started(&[]);
    let (deliveries, sent) = send_batch(&mut bench, ["a", "b"]);
    bench.reject(sent, &[-1, 2]);
    assert_eq!(deliveries.map(|delivery| error(&delivery).code()), [Some(ErrorCode::INVALID_RECORD); 2]);
}

#[test]
fn batches_behind_an_invalid_record_carry_its_error_after_a_lost_connection() {
    for code in [ErrorCode::INVALID_RECORD, ErrorCode::MESSAGE_TOO_LARGE] {
        let mut bench = started(&[]);
        let (_, first) = send_batch(&mut bench, ["bad"]);
        let ([valid], second) = send_batch(&mut bench, ["a"]);
        bench.lose(first);
        bench.lose(second);
        let (first, _) = bench.next_after_backoff();
        match code {
            ErrorCode::INVALID_RECORD => bench.reject(first, &[0]),
            _ => bench.answer(first, Err(code)),
        }
        let (second, _) = bench.next_after_backoff();
        bench.answer(second, Err(OUT_OF_ORDER));
        assert!(bench.next().is_none());
        assert!(matches!(error(&valid), ClientError::Collateral(_)));
        assert_eq!(error(&valid).code(), Some(code));
    }
}
