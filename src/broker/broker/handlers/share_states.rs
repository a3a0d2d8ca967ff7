//! A helper for the five share coordinator APIs, which all return a separate result for each partition.

/// Evaluates `$answer` for all partitions of a request concurrently, and returns the results by topic. `$answer`
/// receives one partition's `$key` and `$data`, and returns a `PartitionResult` or an error code.
macro_rules! each_partition {
    ($request:ident, $topic_result:ident, |$key:ident, $data:ident| $answer:expr) => {{
        let group_id = &$request.group_id;
        let topics = $request.topics.into_iter().map(|topic| async move {
            let topic_id = topic.topic_id;
            let partitions = topic.partitions.into_iter().map(|$data| async move {
                let partition = $data.partition;
                let $key = strandline_coordinator::share::SharePartitionKey {
                    group_id: group_id.to_string(),
                    topic_id,
                    partition,
                };
                let answer: Result<PartitionResult, strandline_protocol::ErrorCode> = async { $answer }.await;
                let mut result = answer.unwrap_or_else(|error_code| {
                    let mut failed = PartitionResult::default();
                    failed.error_code = error_code;
                    failed.error_message = Some(error_code.message().into());
                    failed
                });
                result.partition = partition;
                result
            });
            $topic_result { topic_id, partitions: futures_util::future::join_all(partitions).await }
        });
        futures_util::future::join_all(topics).await
    }};
}

pub(super) use each_partition;
