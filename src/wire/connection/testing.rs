//! A scripted in-memory broker, for testing the client and the modules that use it.
#![allow(clippy::unwrap_used)]

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use parking_lot::Mutex;
use strandline_common::clock::{Clock, ManualClock};
use strandline_common::ids::Uuid;
use strandline_common::transport::{BoxStream, IoFuture, Transport, TransportListener};
use strandline_config::{ConfigScope, ConfigValues};
use strandline_protocol::messages::api_versions::{ApiVersion, ApiVersionsRequest, ApiVersionsResponse};
use strandline_protocol::messages::metadata::{
    MetadataRequest, MetadataResponse, MetadataResponseBroker, MetadataResponsePartition, MetadataResponseTopic,
};
use strandline_protocol::{ApiKey, Decoder, ErrorCode, Frame, Request, decode_request_header, encode_response};
use strandline_security::ClientSecurity;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::runtime::Handle;

use super::ConnectionFactory;

/// The broker's reaction to a request.
pub enum ScriptedResponse<T> {
    /// Respond immediately.
    Reply(T),
    /// Respond after this delay on the broker's clock.
    Later(Duration, T),
    /// Never respond.
    Silence,
    /// Close the connection.
    HangUp,
}

type FakeBrokerRequestHandler = Box<dyn FnMut(Decoder, i16, i32) -> ScriptedResponse<Frame> + Send>;

/// A scripted broker with ID 1 at `fake:9092`. It forms a single-broker cluster unless others are added.
pub struct FakeBroker {
    clock: Arc<ManualClock>,
    scripts: Mutex<HashMap<ApiKey, FakeBrokerRequestHandler>>,
    /// The API and version of each request so far.
    pub requests: Mutex<Vec<(ApiKey, i16)>>,
    /// How many connections were opened.
    pub connects: AtomicUsize,
    /// Whether the broker refuses connections.
    pub refuses: AtomicBool,
    /// If set, the broker waits this long after each read, and before each byte that it writes.
    pub transfer_delay: Mutex<Option<Duration>>,
    /// The brokers at other hosts.
    other_hosts: Mutex<HashMap<String, Arc<FakeBroker>>>,
}

impl std::fmt::Debug for FakeBroker {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("FakeBroker")
    }
}

impl FakeBroker {
    /// Creates a broker that supports the newest version of every API and hosts topic `t` with `partitions` partitions.
    pub fn new(partitions: i32) -> Arc<FakeBroker> {
        let broker = Arc::new(FakeBroker {
            clock: ManualClock::new(1_000_000),
            scripts: Mutex::default(),
            requests: Mutex::default(),
            connects: AtomicUsize::new(0),
            refuses: AtomicBool::new(false),
            transfer_delay: Mutex::default(),
            other_hosts: Mutex::default(),
        });
        broker.on(|_: ApiVersionsRequest, _| ScriptedResponse::Reply(all_versions()));
        broker.on(move |request: MetadataRequest, _| ScriptedResponse::Reply(metadata(&request, partitions)));
        broker
    }

    /// Sets the script for requests of one API.
    pub fn on<R: Request>(&self, mut script: impl FnMut(R, i16) -> ScriptedResponse<R::Response> + Send + 'static) {
        let script: FakeBrokerRequestHandler = Box::new(move |mut decoder, version, correlation| {
            let encode = |response| encode_response::<R>(&response, version, correlation).unwrap();
            match script(R::decode(&mut decoder, version).unwrap(), version) {
                ScriptedResponse::Reply(response) => ScriptedResponse::Reply(encode(response)),
                ScriptedResponse::Later(after, response) => ScriptedResponse::Later(after, encode(response)),
                ScriptedResponse::Silence => ScriptedResponse::Silence,
                ScriptedResponse::HangUp => ScriptedResponse::HangUp,
            }
        });
        self.scripts.lock().insert(R::KEY, script);
    }

    /// Sets a script that builds a raw response frame for `api` from the request's version and correlation ID.
    pub fn on_raw(&self, api: ApiKey, mut script: impl FnMut(i16, i32) -> Frame + Send + 'static) {
        let script: FakeBrokerRequestHandler =
            Box::new(move |_, version, correlation| ScriptedResponse::Reply(script(version, correlation)));
        self.scripts.lock().insert(api, script);
    }

    /// Adds another broker at another host, with the same port.
    pub fn join(&self, host: &str, other: &Arc<FakeBroker>) {
        self.other_hosts.lock().insert(host.to_owned(), other.clone());
    }

    /// Returns how many requests of an API were received.
    pub fn count(&self, api: ApiKey) -> usize {
        self.requests.lock().iter().filter(|(requested, _)| *requested == api).count()
    }

    /// Waits for `transfer_delay`, and returns whether it is set.
    async fn delay_transfer(&self) -> bool {
        let Some(delay) = *self.transfer_delay.lock() else { return false };
        self.clock.sleep(delay).await;
        true
    }

    async fn serve(self: Arc<Self>, mut stream: DuplexStream) {
        let mut buffer = BytesMut::new();
        loop {
            while buffer.len() < 4 || buffer.len() < 4 + (&buffer[..4]).get_i32() as usize {
                match stream.read_buf(&mut buffer).await {
                    Ok(0) | Err(_) => return,
                    Ok(_) => {}
                }
                self.delay_transfer().await;
            }
            let size = buffer.get_i32() as usize;
            let (header, decoder) = decode_request_header(buffer.split_to(size).freeze()).unwrap();
            self.requests.lock().push((header.api_key, header.api_version));
            let answer = match self.scripts.lock().get_mut(&header.api_key) {
                Some(script) => script(decoder, header.api_version, header.correlation_id),
                None => panic!("the script has no answer to {}", header.api_key),
            };
            let (after, mut frame) = match answer {
                ScriptedResponse::Reply(frame) => (Duration::ZERO, frame),
                ScriptedResponse::Later(after, frame) => (after, frame),
                ScriptedResponse::Silence => continue,
                ScriptedResponse::HangUp => return,
            };
            self.clock.sleep(after).await;
            while frame.has_remaining() && self.delay_transfer().await {
                if stream.write_u8(frame.get_u8()).await.is_err() {
                    return;
                }
            }
            if stream.write_all_buf(&mut frame).await.is_err() {
                return;
            }
        }
    }
}

/// A transport that connects to a fake broker. It holds the `Arc` that each connection's task needs.
#[derive(Debug)]
struct FakeTransport(Arc<FakeBroker>);

impl Transport for FakeTransport {
    fn bind<'a>(&'a self, _: &'a str, _: u16) -> IoFuture<'a, Box<dyn TransportListener>> {
        Box::pin(async { Err(io::ErrorKind::Unsupported.into()) })
    }

    fn connect<'a>(&'a self, host: &'a str, _: u16) -> IoFuture<'a, BoxStream> {
        Box::pin(async move {
            let broker = self.0.other_hosts.lock().get(host).cloned().unwrap_or_else(|| self.0.clone());
            broker.connects.fetch_add(1, Ordering::SeqCst);
            if broker.refuses.load(Ordering::SeqCst) {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            let (ours, theirs) = tokio::io::duplex(1 << 16);
            #[allow(clippy::disallowed_methods, reason = "a test double")]
            tokio::spawn(broker.serve(theirs));
            Ok(Box::new(ours) as BoxStream)
        })
    }
}

/// Returns the broker's transport, and a clock that only the test advances.
pub fn connector(broker: &Arc<FakeBroker>) -> (ConnectionFactory, Arc<ManualClock>) {
    let clock = broker.clock.clone();
    let connector = ConnectionFactory {
        transport: Arc::new(FakeTransport(broker.clone())),
        clock: clock.clone(),
        runtime: Handle::current(),
        tokens: None,
        security: ClientSecurity::default(),
    };
    (connector, clock)
}

/// Returns a client's configuration with the broker's address.
pub fn values(scope: ConfigScope, pairs: &[(&str, &str)]) -> ConfigValues {
    let pairs = [("bootstrap.servers", "fake:9092")].iter().chain(pairs);
    ConfigValues::client(scope, pairs.copied()).unwrap().0
}

/// Runs `work` to completion, advancing the clock whenever all tasks are idle. Each timer fires exactly at its
/// deadline, so tests can assert on elapsed time.
pub async fn while_time_passes<T>(clock: &ManualClock, work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    let start = clock.monotonic();
    loop {
        // Yield often enough for every task to run until it blocks.
        for _ in 0..50 {
            tokio::select! {
                biased;
                done = &mut work => return done,
                () = tokio::task::yield_now() => {}
            }
        }
        let waited = clock.monotonic() - start;
        // Steps grow with the elapsed time, which keeps long waits fast.
        let step = (waited / 20).max(Duration::from_millis(1));
        clock.advance(clock.time_to_next_timer().map_or(step, |remaining| remaining.min(step)));
        assert!(waited < Duration::from_secs(600), "nothing came of it in ten minutes");
    }
}

/// Returns the ApiVersions response of a broker that supports every API.
pub fn all_versions() -> ApiVersionsResponse {
    let api_keys = ApiKey::ALL.iter().map(|api| {
        let spec = api.spec();
        ApiVersion { api_key: spec.key, min_version: spec.advertised.min, max_version: spec.advertised.max }
    });
    ApiVersionsResponse { api_keys: api_keys.collect(), ..ApiVersionsResponse::default() }
}

/// The id of the topic `t`.
pub const TOPIC_ID: Uuid = Uuid([7; 16]);

/// Returns the metadata of one broker with the topic `t`.
pub fn metadata(request: &MetadataRequest, partitions: i32) -> MetadataResponse {
    let broker = MetadataResponseBroker { node_id: 1, host: "fake".into(), port: 9092, rack: None };
    let names: Vec<String> = match &request.topics {
        None => vec!["t".to_owned()],
        Some(topics) => topics.iter().filter_map(|topic| topic.name.as_deref().map(str::to_owned)).collect(),
    };
    let topics = names.into_iter().map(|name| {
        let known = name == "t";
        let partitions = (0..if known { partitions } else { 0 }).map(|index| MetadataResponsePartition {
            partition_index: index,
            leader_id: 1,
            leader_epoch: 1,
            replica_nodes: vec![1],
            isr_nodes: vec![1],
            ..MetadataResponsePartition::default()
        });
        MetadataResponseTopic {
            error_code: if known { ErrorCode::NONE } else { ErrorCode::UNKNOWN_TOPIC_OR_PARTITION },
            name: Some(name.into()),
            topic_id: if known { TOPIC_ID } else { Uuid::ZERO },
            partitions: partitions.collect(),
            ..MetadataResponseTopic::default()
        }
    });
    MetadataResponse {
        brokers: vec![broker],
        controller_id: 1,
        topics: topics.collect(),
        ..MetadataResponse::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn timers_fire_exactly_at_their_deadlines() {
        let clock = ManualClock::new(0);
        for duration in [Duration::from_micros(300), Duration::from_millis(480), Duration::from_secs(30)] {
            let start = clock.monotonic();
            while_time_passes(&clock, clock.sleep(duration)).await;
            assert_eq!(clock.monotonic() - start, duration);
        }
    }
}
