//! Tests of when a follower sends its next fetch, using scripted leaders.

use std::future::pending;

use tokio::sync::{mpsc, oneshot};

use super::*;

/// A leader that answers the first request with a session and NOT_LEADER_OR_FOLLOWER for partition 1. Later requests
/// hang, like a long poll.
#[derive(Debug, Default)]
struct ScriptedLeader {
    /// The partitions in each request.
    requests: Mutex<Vec<Vec<i32>>>,
}

#[derive(Debug)]
struct ScriptedLeaderClient(Arc<ScriptedLeader>);

impl LeaderConnector for ScriptedLeaderClient {
    fn link(&self, _: NodeId) -> Arc<dyn LeaderClient> {
        Arc::new(ScriptedLeaderClient(self.0.clone()))
    }
}

impl LeaderClient for ScriptedLeaderClient {
    fn fetch(&self, request: FetchRequest) -> LeaderResponseFuture<'_, FetchResponse> {
        let named =
            request.topics.iter().flat_map(|topic| topic.partitions.iter().map(|partition| partition.partition));
        let count = {
            let mut requests = self.0.requests.lock();
            requests.push(named.collect());
            requests.len()
        };
        Box::pin(async move {
            if count > 1 {
                return pending().await;
            }
            let error_code = ErrorCode::NOT_LEADER_OR_FOLLOWER;
            let partitions = vec![PartitionData { partition_index: 1, error_code, ..Default::default() }];
            let topic = FetchableTopicResponse { topic_id: TOPIC_ID, partitions, ..Default::default() };
            Ok(FetchResponse { session_id: 77, responses: vec![topic], ..Default::default() })
        })
    }

    fn list_offsets(&self, _: ListOffsetsRequest) -> LeaderResponseFuture<'_, ListOffsetsResponse> {
        Box::pin(pending())
    }
}

#[tokio::test]
async fn partition_is_refetched_after_backoff_during_a_long_poll() {
    let trio = Trio::start();
    let leader = Arc::new(ScriptedLeader::default());
    let dir = LogDir::open(FileCache::new(Arc::new(MemoryFs::new()), 64), Path::new("/data"), "test").unwrap();
    let manager = ReplicaManager::new(dir, trio.clock.clone()).unwrap();
    manager.start_fetchers_over(trio.rules(2, &manager, Arc::new(ScriptedLeaderClient(leader.clone()))));
    let specs = [0, 1].map(|index| PartitionSpec { id: TopicPartition::new(TOPIC, index), ..trio.spec(2) });
    manager.apply(specs.to_vec());

    for (count, then) in [(2, Duration::from_millis(5)), (3, Duration::ZERO)] {
        until(|| leader.requests.lock().len() == count, || format!("{:?}", leader.requests.lock())).await;
        trio.clock.advance(then);
    }
    assert_eq!(leader.requests.lock()[1..], [vec![], vec![1]]);
}

/// Passes each request to the test, which decides when to respond.
#[derive(Debug, Clone)]
struct ManualLeader(mpsc::UnboundedSender<(FetchRequest, oneshot::Sender<()>)>);

impl LeaderConnector for ManualLeader {
    fn link(&self, _: NodeId) -> Arc<dyn LeaderClient> {
        Arc::new(self.clone())
    }
}

impl LeaderClient for ManualLeader {
    fn fetch(&self, request: FetchRequest) -> LeaderResponseFuture<'_, FetchResponse> {
        let (respond, response) = oneshot::channel();
        self.0.send((request, respond)).unwrap();
        Box::pin(async move {
            response.await.map_err(|error| LeaderRequestError(error.to_string()))?;
            Ok(FetchResponse { session_id: 77, ..Default::default() })
        })
    }

    fn list_offsets(&self, _: ListOffsetsRequest) -> LeaderResponseFuture<'_, ListOffsetsResponse> {
        Box::pin(pending())
    }
}

#[tokio::test]
async fn a_fetch_beyond_the_in_flight_limit_waits_for_a_response() {
    let trio = Trio::start();
    let (sender, mut requests) = mpsc::unbounded_channel();
    let dir = LogDir::open(FileCache::new(Arc::new(MemoryFs::new()), 64), Path::new("/data"), "test").unwrap();
    let manager = ReplicaManager::new(dir, trio.clock.clone()).unwrap();
    manager.start_fetchers_over(trio.rules(2, &manager, Arc::new(ManualLeader(sender))));
    let specs = [0, 1, 2, 3, 4].map(|index| PartitionSpec { id: TopicPartition::new(TOPIC, index), ..trio.spec(2) });
    manager.apply(specs.to_vec());

    let mut in_session = 0;
    let long_poll = loop {
        let (request, respond) = requests.recv().await.unwrap();
        if in_session >= specs.len() && request.topics.is_empty() {
            break respond;
        }
        in_session += request.topics.iter().map(|topic| topic.partitions.len()).sum::<usize>();
        respond.send(()).unwrap();
    };

    // Each removal needs a request, and only three can be pipelined behind the long poll.
    for (spec, pipelined) in specs.iter().zip([1, 2, 3, 3]) {
        manager.remove(vec![spec.clone()]).unwrap();
        // The fetcher runs on this thread and handles a removal without I/O.
        for _ in 0..10 {
            tokio::task::yield_now().await;
        }
        assert_eq!(requests.len(), pipelined);
    }

    long_poll.send(()).unwrap();
    until(|| requests.len() == 4, || format!("{} pipelined requests", requests.len())).await;
    for index in 0..4 {
        let (request, _) = requests.try_recv().unwrap();
        assert_eq!(request.forgotten_topics_data[0].partitions, [index]);
    }
}
