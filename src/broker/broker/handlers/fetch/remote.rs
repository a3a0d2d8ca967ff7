//! The partitions of a fetch whose records are only in the object store.
//!
//! All are read at the same time. After [`WAIT_WITH_OTHERS`], the response is sent as soon as any partition has records, in
//! the store or on this broker. So a slow store does not hold up the other partitions of the same consumer.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use strandline_protocol::{ErrorCode, Records};

use super::{ConsumerFetch, aborted, refuse};
use crate::fetching::long_poll;
use crate::tiered::{RemoteFetch, RemoteRecords, WAIT_WITH_OTHERS};

/// The result for the partition with this index in the fetch.
type RemoteReadResult = (usize, Result<RemoteRecords, ErrorCode>);

/// Adds the records from the store to a fetch.
pub(super) async fn read(fetch: &mut ConsumerFetch<'_>) {
    let (partitions, remote) = (fetch.read_params.partitions, std::mem::take(&mut fetch.read.remote));
    // The pass counted each as if it filled its limit.
    fetch.read.bytes -= remote.iter().map(|(_, wanted)| wanted.max_bytes).sum::<usize>();
    let read_one = |(index, wanted): (usize, RemoteFetch)| {
        let partition = fetch.found[index].clone();
        let read = async move {
            // Other brokers of the cluster may have an object store although this one has none.
            let remote_segments = partitions.remote_segments.as_ref().ok_or(ErrorCode::KAFKA_STORAGE_ERROR)?;
            remote_segments.fetch(&*partition?, wanted).await
        };
        async move { (index, read.await) }
    };
    let mut reads: FuturesUnordered<_> = remote.into_iter().map(read_one).collect();
    let mut grace_period = partitions.node.socket_clock.sleep(WAIT_WITH_OTHERS);
    loop {
        tokio::select! {
            biased;
            found = reads.next() => match found {
                Some(found) => add(fetch, found),
                None => return,
            },
            () = &mut grace_period => break,
        }
    }
    if fetch.read.bytes > 0 || fetch.read.partitions.iter().any(|data| !data.error_code.is_none()) {
        return;
    }
    // The response is empty so far, so the partitions on this broker may use all of its limit. Each read ends by itself
    // after `remote.fetch.max.wait.ms`.
    (fetch.read_params.skips_remote, fetch.read.due) = (true, false);
    let found = tokio::select! {
        biased;
        found = reads.next() => found,
        () = long_poll::wait(partitions, fetch, 1, i32::MAX) => None,
    };
    found.into_iter().for_each(|found| add(fetch, found));
}

fn add(fetch: &mut ConsumerFetch<'_>, (index, found): RemoteReadResult) {
    let data = &mut fetch.read.partitions[index];
    match found {
        Ok(found) => {
            fetch.read.bytes += found.records.len();
            data.aborted_transactions = fetch.read_params.read_committed.then(|| aborted(&found.aborted));
            data.records = Some(Records(found.records));
        }
        Err(code) => *data = refuse(&fetch.fetch_context.targets[index], code),
    }
}
