//! Reads the partitions of a fetch whose records exist only in the object store.
//!
//! All such partitions are read concurrently. After [`WAIT_WITH_OTHERS`], the response is sent as soon as any partition
//! has records, remote or local. A slow store therefore does not block the consumer's other partitions.

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use strandline_protocol::{ErrorCode, Records};

use super::{ConsumerFetch, aborted_transactions, refuse};
use crate::fetching::long_poll;
use crate::handlers::RequestContext;
use crate::tiered::{RemoteFetch, RemoteRecords, WAIT_WITH_OTHERS};

/// Adds records from the object store to a fetch.
pub(super) async fn read(context: &RequestContext, fetch: &mut ConsumerFetch<'_>) {
    let partitions = fetch.read_params.partitions;
    let remote = std::mem::take(&mut fetch.results.remote_fetches);
    // Release the bytes that the local pass reserved for each remote read.
    fetch.results.bytes -= remote.iter().map(|(_, remote_fetch)| remote_fetch.max_bytes).sum::<usize>();

    let read_one = |(index, remote_fetch): (usize, RemoteFetch)| {
        let partition = fetch.partitions[index].clone();
        let read = async move {
            // Other brokers of the cluster may have an object store although this one has none.
            let remote_segments = partitions.remote_segments.as_ref().ok_or(ErrorCode::KAFKA_STORAGE_ERROR)?;
            remote_segments.fetch(&*partition?, remote_fetch).await
        };
        async move { (index, read.await) }
    };
    let mut reads: FuturesUnordered<_> = remote.into_iter().map(read_one).collect();

    // Wait only briefly at first, so that a slow store does not delay the records of other partitions.
    let mut grace_period = partitions.node.socket_clock.sleep(WAIT_WITH_OTHERS);
    loop {
        tokio::select! {
            biased;
            found = reads.next() => match found {
                Some((index, found)) => add(fetch, index, found),
                None => return,
            },
            () = &mut grace_period => break,
        }
    }

    if fetch.results.bytes > 0 || fetch.results.partitions.iter().any(|data| !data.error_code.is_none()) {
        return;
    }

    // The response is still empty, so local partitions may use its whole size limit. Each remote read times out after
    // `remote.fetch.max.wait.ms`.
    fetch.read_params.skips_remote = true;
    fetch.results.is_due = false;
    let min_bytes = 1;
    let max_wait_ms = i32::MAX;
    let found = tokio::select! {
        biased;
        found = reads.next() => found,
        () = long_poll::wait(&partitions.node, context.timer(), fetch, min_bytes, max_wait_ms) => None,
    };
    if let Some((index, found)) = found {
        add(fetch, index, found);
    }
}

fn add(fetch: &mut ConsumerFetch<'_>, index: usize, found: Result<RemoteRecords, ErrorCode>) {
    let data = &mut fetch.results.partitions[index];
    match found {
        Ok(found) => {
            fetch.results.bytes += found.records.len();
            data.aborted_transactions = fetch.read_params.read_committed.then(|| aborted_transactions(&found.aborted));
            data.records = Some(Records(found.records));
        }
        Err(code) => *data = refuse(&fetch.fetch_context.targets[index], code),
    }
}
