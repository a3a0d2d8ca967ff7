//! Reads length-prefixed frames from a socket: a four-byte length, followed by a request of that size.
//!
//! ```text
//! 0        4                      4+n
//! +--------+------ - - - ---------+--------+--- - -
//! | n: i32 | one request          | n: i32 | the next
//! +--------+------ - - - ---------+--------+--- - -
//! ```
//!
//! A frame's first read goes into a page on the stack, because most requests are small and many may be queued in the
//! socket. Once the length is known and within the limit, a buffer of that size is allocated, and the rest of the frame
//! is read directly into it. An idle connection therefore holds no buffer, and an oversized length allocates nothing. A
//! frame smaller than [`LARGE_FRAME_BYTES`] is read together with the next frame's length, so that a busy connection
//! needs only one read per frame.
//!
//! If `queued.max.request.bytes` limits the total request memory, each frame first waits for a memory permit, in
//! arrival order. Its connection is not read during that wait. The permit is released when the last slice of the frame
//! is dropped, at the latest when the response is sent.
//!
//! Client writes hold their permits while they wait for followers. All other requests therefore use a second budget of
//! the same size, so that the fetches and heartbeats that complete those writes never queue behind them.

use std::fmt;
use std::future::{Future, poll_fn};
use std::io;
use std::mem::MaybeUninit;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use strandline_common::buffer::{BufferPool, PoolableBytesMut};
use strandline_protocol::ApiKey;
use tokio::io::{AsyncRead, AsyncReadExt, ReadBuf};
use tokio::sync::{AcquireError, OwnedSemaphorePermit, Semaphore};

use super::low_watermark::ReceiveLowWatermark;

/// The maximum size of the first read of a frame: one page.
const SCRATCH_BYTES: usize = 4096;
/// Frames of at least this size use a pooled buffer.
const LARGE_FRAME_BYTES: usize = 64 << 10;
/// The size of the length field before each request.
const PREFIX: usize = 4;
/// The size of the API key at the start of a request.
const API_KEY_LEN: usize = 2;
/// The requests that can be large and wait for replication.
const CLIENT_WRITES: [ApiKey; 5] =
    [ApiKey::Produce, ApiKey::OffsetCommit, ApiKey::TxnOffsetCommit, ApiKey::JoinGroup, ApiKey::SyncGroup];

/// Why a connection's next frame could not be read.
#[derive(Debug, thiserror::Error)]
pub enum FrameError {
    /// The client closed the connection, or the network failed.
    #[error("{0}")]
    Io(#[from] io::Error),
    /// The length is negative or over the limit.
    #[error(
        "the request has {length} bytes: it must have from 0 to {limit} (socket.request.max.bytes, or before the login \
         sasl.server.max.receive.size)"
    )]
    Length {
        /// The length field of the frame.
        length: i32,
        /// The maximum length.
        limit: usize,
    },
    /// The client closed the connection in the middle of a frame.
    #[error("the connection ended {missing} bytes before the end of a request")]
    Truncated {
        /// The number of missing bytes.
        missing: usize,
    },
}

/// Allocates the memory for the frames of all connections. Clones share it.
#[derive(Debug, Clone)]
pub struct RequestMemoryPool {
    pool: BufferPool,
    limit: usize,
    budgets: Option<RequestMemoryBudgets>,
}

#[derive(Debug, Clone)]
struct RequestMemoryBudgets {
    /// The size of each budget.
    bytes: usize,
    client_writes: Arc<Semaphore>,
    other_requests: Arc<Semaphore>,
}

impl RequestMemoryPool {
    /// Creates a pool that rejects frames larger than `limit` bytes and allocates buffers from `pool`. `budget` limits
    /// the total bytes of client writes, and separately of all other requests.
    pub fn new(pool: BufferPool, limit: usize, budget: Option<usize>) -> RequestMemoryPool {
        let budget = budget.map(|bytes| bytes.min(Semaphore::MAX_PERMITS));
        let semaphore = |bytes| Arc::new(Semaphore::new(bytes));
        let budgets = budget.map(|bytes| RequestMemoryBudgets {
            bytes,
            client_writes: semaphore(bytes),
            other_requests: semaphore(bytes),
        });
        RequestMemoryPool { pool, limit, budgets }
    }

    /// Starts acquiring the memory permit for a request of `length` bytes that starts with `head`. Returns `None` if
    /// there is no budget.
    fn acquire_permit(&self, length: usize, head: &[u8]) -> Option<MemoryPermitFuture> {
        let budgets = self.budgets.as_ref()?;
        let is_write = CLIENT_WRITES.iter().any(|api| head.starts_with(&(*api as i16).to_be_bytes()));
        let budget = if is_write { &budgets.client_writes } else { &budgets.other_requests };

        // Cap the permit at the budget, because a larger frame would otherwise wait forever.
        let bytes = u32::try_from(length.min(budgets.bytes)).unwrap_or(u32::MAX);
        Some(MemoryPermitFuture(Box::pin(budget.clone().acquire_many_owned(bytes))))
    }
}

/// A future that resolves to a memory permit.
struct MemoryPermitFuture(Pin<Box<dyn Future<Output = Result<OwnedSemaphorePermit, AcquireError>> + Send>>);

impl fmt::Debug for MemoryPermitFuture {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Share")
    }
}

/// A frame that holds its memory permit until dropped.
struct FrameWithMemoryPermit {
    frame: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for FrameWithMemoryPermit {
    fn as_ref(&self) -> &[u8] {
        &self.frame
    }
}

/// A frame that is being read.
#[derive(Debug)]
struct PartialFrame {
    memory: FrameBuffer,
    /// The frame's total size, including the length prefix.
    total_len: usize,
    permit: Option<OwnedSemaphorePermit>,
}

#[derive(Debug)]
enum FrameBuffer {
    /// A heap buffer, with spare capacity for the next frame's length prefix.
    Small(Vec<u8>),
    /// A pooled buffer, and the number of bytes filled so far.
    Large(PoolableBytesMut, usize),
}

impl FrameBuffer {
    fn filled_len(&self) -> usize {
        match self {
            FrameBuffer::Small(bytes) => bytes.len(),
            FrameBuffer::Large(_, filled) => *filled,
        }
    }

    /// Performs one read, and returns the number of bytes read.
    fn poll_read(&mut self, mut stream: impl AsyncRead + Unpin, context: &mut Context<'_>) -> Poll<io::Result<usize>> {
        match self {
            FrameBuffer::Small(bytes) => pin!(stream.read_buf(bytes)).poll(context),
            FrameBuffer::Large(buffer, filled) => {
                let read = ready!(pin!(stream.read(&mut buffer.bytes_mut()[*filled..])).poll(context))?;
                *filled += read;
                Poll::Ready(Ok(read))
            }
        }
    }
}

/// Splits a connection's byte stream into frames. [`FrameReader::next`] is cancel safe: dropping its future loses no
/// data.
#[derive(Debug)]
pub struct FrameReader {
    memory_pool: RequestMemoryPool,
    /// Bytes that have been read but not yet assigned to a frame.
    unparsed: BytesMut,
    /// An optional frame size limit that applies in addition to the pool's limit.
    max_frame_bytes: Option<usize>,
    /// The memory permit that the next frame is waiting for.
    pending_permit: Option<MemoryPermitFuture>,
    partial_frame: Option<PartialFrame>,
    low_watermark: Option<ReceiveLowWatermark>,
}

impl FrameReader {
    /// Creates a reader that allocates its frames from `memory_pool`.
    pub fn new(memory_pool: RequestMemoryPool) -> FrameReader {
        FrameReader {
            memory_pool,
            unparsed: BytesMut::new(),
            max_frame_bytes: None,
            pending_permit: None,
            partial_frame: None,
            low_watermark: None,
        }
    }

    /// Sets the watermark to use while waiting for the rest of a large frame.
    pub(super) fn set_low_watermark(&mut self, watermark: ReceiveLowWatermark) {
        self.low_watermark = Some(watermark);
    }

    /// Rejects subsequent frames larger than `max_bytes`. With `None`, only the pool's limit applies.
    pub fn limit(&mut self, max_bytes: Option<usize>) {
        self.max_frame_bytes = max_bytes;
    }

    /// Returns whether bytes of the next request are already buffered.
    pub fn has_more(&self) -> bool {
        !self.unparsed.is_empty()
    }

    /// Returns whether no part of the next request has been read.
    pub fn is_between_frames(&self) -> bool {
        self.unparsed.is_empty() && self.partial_frame.is_none()
    }

    /// Returns the next complete request without its length prefix, or `None` if the client closed the connection
    /// between frames.
    pub async fn next<S: AsyncRead + Unpin + ?Sized>(&mut self, stream: &mut S) -> Result<Option<Bytes>, FrameError> {
        poll_fn(|context| {
            // Before Linux 4.18, lowering the watermark does not report bytes that have already arrived. So it is
            // always reset before a read, and raised only afterwards.
            self.update_low_watermark(0)?;
            let frame = self.poll_next(Pin::new(&mut *stream), context)?;
            self.update_low_watermark(
                self.partial_frame.as_ref().map_or(0, |body| body.total_len - body.memory.filled_len()),
            )?;
            frame.map(Ok)
        })
        .await
    }

    fn update_low_watermark(&mut self, missing_bytes: usize) -> io::Result<()> {
        self.low_watermark.as_mut().map_or(Ok(()), |watermark| watermark.update(missing_bytes))
    }

    fn poll_next<S: AsyncRead + ?Sized>(
        &mut self,
        mut stream: Pin<&mut S>,
        context: &mut Context<'_>,
    ) -> Poll<Result<Option<Bytes>, FrameError>> {
        loop {
            if let Some(PartialFrame { memory, total_len, .. }) = &mut self.partial_frame {
                while memory.filled_len() < *total_len {
                    if ready!(memory.poll_read(stream.as_mut(), context))? == 0 {
                        return Poll::Ready(Err(FrameError::Truncated { missing: *total_len - memory.filled_len() }));
                    }
                }
            }

            if let Some(PartialFrame { memory, total_len, permit }) = self.partial_frame.take() {
                let frame = match memory {
                    FrameBuffer::Small(mut bytes) => {
                        // Any extra bytes belong to the next frame. If there are any, `unparsed` is empty, so the order
                        // is preserved.
                        self.unparsed.extend_from_slice(&bytes[total_len..]);
                        bytes.truncate(total_len);
                        Bytes::from(bytes)
                    }
                    FrameBuffer::Large(buffer, _) => buffer.freeze(),
                };
                let mut frame = match permit {
                    Some(permit) => Bytes::from_owner(FrameWithMemoryPermit { frame, _permit: permit }),
                    None => frame,
                };
                frame.advance(PREFIX);
                return Poll::Ready(Ok(Some(frame)));
            }

            if ready!(self.poll_begin(context))? {
                continue;
            }

            // A frame's first read goes to the stack, so that an idle connection holds no buffer.
            let mut scratch = [const { MaybeUninit::uninit() }; SCRATCH_BYTES];
            let mut scratch = ReadBuf::uninit(&mut scratch);
            ready!(stream.as_mut().poll_read(context, &mut scratch))?;
            match (scratch.filled(), self.unparsed.len()) {
                ([], 0) => return Poll::Ready(Ok(None)),
                ([], received) => {
                    let length = self.unparsed.first_chunk().map_or(0, |prefix| u32::from_be_bytes(*prefix) as usize);
                    return Poll::Ready(Err(FrameError::Truncated { missing: PREFIX + length - received }));
                }
                // Fast path: the read returned exactly one complete frame.
                (read, 0) if self.is_admitted_frame(read) => {
                    return Poll::Ready(Ok(Some(Bytes::copy_from_slice(&read[PREFIX..]))));
                }
                (read, _) => self.unparsed.extend_from_slice(read),
            }
        }
    }

    /// Returns whether `bytes` are exactly one frame, which is within the size limit and needs no memory permit.
    fn is_admitted_frame(&self, bytes: &[u8]) -> bool {
        let Some((prefix, request)) = bytes.split_first_chunk::<PREFIX>() else { return false };
        u32::from_be_bytes(*prefix) as usize == request.len()
            && request.len() <= self.size_limit()
            && self.memory_pool.budgets.is_none()
    }

    fn size_limit(&self) -> usize {
        self.max_frame_bytes.unwrap_or(usize::MAX).min(self.memory_pool.limit)
    }

    /// Allocates a buffer for the frame whose length prefix is in `unparsed`, and moves the received bytes into it.
    /// Returns `false` if more bytes must be read first.
    fn poll_begin(&mut self, context: &mut Context<'_>) -> Poll<Result<bool, FrameError>> {
        let Some(prefix) = self.unparsed.first_chunk::<PREFIX>() else {
            return Poll::Ready(Ok(false));
        };

        let length = i32::from_be_bytes(*prefix);
        let limit = self.size_limit();
        let total_len = match usize::try_from(length) {
            Ok(length) if length <= limit => PREFIX + length,
            _ => return Poll::Ready(Err(FrameError::Length { length, limit })),
        };

        // The API key selects the memory budget, so it must have arrived too.
        if self.memory_pool.budgets.is_some() && self.unparsed.len() < total_len.min(PREFIX + API_KEY_LEN) {
            return Poll::Ready(Ok(false));
        }

        if self.pending_permit.is_none() {
            self.pending_permit = self.memory_pool.acquire_permit(total_len - PREFIX, &self.unparsed[PREFIX..]);
        }
        let permit = match &mut self.pending_permit {
            // The semaphore is never closed.
            Some(permit) => ready!(permit.0.as_mut().poll(context)).ok(),
            None => None,
        };
        self.pending_permit = None;

        let filled = total_len.min(self.unparsed.len());
        let memory = if total_len < LARGE_FRAME_BYTES {
            // Leave room for the next frame's length, so that a busy connection needs only one read per frame.
            let mut bytes = Vec::with_capacity(total_len + PREFIX);
            bytes.extend_from_slice(&self.unparsed[..filled]);
            FrameBuffer::Small(bytes)
        } else {
            let mut buffer = self.memory_pool.pool.take(total_len)?;
            buffer.bytes_mut()[..filled].copy_from_slice(&self.unparsed[..filled]);
            FrameBuffer::Large(buffer, filled)
        };

        self.unparsed.advance(filled);
        if self.unparsed.is_empty() {
            // An idle connection holds no buffer.
            self.unparsed = BytesMut::new();
        }
        self.partial_frame = Some(PartialFrame { memory, total_len, permit });
        Poll::Ready(Ok(true))
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use proptest::prelude::*;

    use super::*;

    fn reader() -> FrameReader {
        FrameReader::new(RequestMemoryPool::new(BufferPool::new(1 << 20), 1 << 20, None))
    }

    fn framed(bodies: &[Vec<u8>]) -> Vec<u8> {
        bodies.iter().flat_map(|body| [&(body.len() as i32).to_be_bytes()[..], body].concat()).collect()
    }

    async fn all(reader: &mut FrameReader, mut bytes: &[u8]) -> Result<Vec<Vec<u8>>, FrameError> {
        let mut frames = Vec::new();
        while let Some(frame) = reader.next(&mut bytes).await? {
            frames.push(frame.to_vec());
        }
        Ok(frames)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]
        #[test]
        fn frames_round_trip_for_any_read_size(sizes in prop::collection::vec(0usize..100_000, 0..8), chunk in 1usize..70_000) {
            let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
            let bodies: Vec<Vec<u8>> = sizes.iter().map(|size| vec![(size % 251) as u8; *size]).collect();
            let bytes = framed(&bodies);
            let frames = runtime.block_on(async {
                let (mut near, mut far) = tokio::io::duplex(chunk);
                let writer = async {
                    tokio::io::AsyncWriteExt::write_all(&mut far, &bytes).await.unwrap();
                    drop(far);
                };
                let mut reader = reader();
                let reading = async {
                    let mut frames = Vec::new();
                    while let Some(frame) = reader.next(&mut near).await.unwrap() {
                        frames.push(frame.to_vec());
                    }
                    frames
                };
                tokio::join!(writer, reading).1
            });
            prop_assert_eq!(frames, bodies);
        }
    }

    #[tokio::test]
    async fn frame_read_includes_available_bytes_of_next_length_prefix() {
        let bodies = [vec![1; SCRATCH_BYTES], vec![], vec![3; 2 * SCRATCH_BYTES], vec![4; LARGE_FRAME_BYTES]];
        let bytes = framed(&bodies);
        let end = PREFIX + SCRATCH_BYTES;
        for arrived in 0..=2 * PREFIX {
            let mut reader = reader();
            let (mut first, rest) = bytes.split_at(end + arrived);
            assert_eq!(reader.next(&mut first).await.unwrap().unwrap(), bodies[0]);
            assert_eq!(reader.unparsed.len(), arrived.min(PREFIX));
            assert_eq!(all(&mut reader, &[first, rest].concat()).await.unwrap(), bodies[1..]);
        }
    }

    #[tokio::test]
    async fn invalid_length_is_rejected_before_allocation() {
        for length in [-1, i32::MIN, i32::MAX, (1 << 20) + 1] {
            let error = all(&mut reader(), &length.to_be_bytes()).await.unwrap_err();
            assert!(matches!(error, FrameError::Length { .. }), "{error}");
        }
    }

    #[tokio::test]
    async fn truncated_frame_reports_missing_byte_count() {
        let bytes = framed(&[vec![1; 10]]);
        let error = all(&mut reader(), &bytes[..9]).await.unwrap_err();
        assert!(matches!(error, FrameError::Truncated { missing: 5 }), "{error}");
        let error = all(&mut reader(), &bytes[..3]).await.unwrap_err();
        assert!(matches!(error, FrameError::Truncated { missing: 1 }), "{error}");
    }

    #[tokio::test]
    async fn idle_reader_holds_no_buffer() {
        let mut reader = reader();
        assert_eq!(all(&mut reader, &framed(&[vec![1; 9], vec![2; 9]])).await.unwrap().len(), 2);
        assert_eq!((reader.unparsed.capacity(), reader.partial_frame.is_none()), (0, true));
    }

    #[tokio::test]
    async fn frame_waits_for_memory_permit_and_releases_it_with_last_slice() {
        let memory_pool = RequestMemoryPool::new(BufferPool::new(1 << 20), 1 << 20, Some(100));
        let mut readers = [(); 3].map(|()| FrameReader::new(memory_pool.clone()));
        let bytes = [60, 60, 1000].map(|size| framed(&[vec![7; size]]));
        let first = readers[0].next(&mut &bytes[0][..]).await.unwrap().unwrap();
        let kept = first.slice(59..);
        drop(first);
        {
            let [_, second, _] = &mut readers;
            let mut stream = &bytes[1][..];
            assert!(second.next(&mut stream).now_or_never().is_none(), "60 of 100 are taken");
            drop(kept);
            // The bytes that were read before the wait are not lost.
            drop(second.next(&mut stream).await.unwrap().unwrap());
        }
        // A frame larger than the budget takes the whole budget.
        let large = readers[2].next(&mut &bytes[2][..]).await.unwrap().unwrap();
        assert_eq!(large.len(), 1000);
        assert!(readers[0].next(&mut &bytes[0][..]).now_or_never().is_none());
    }

    #[tokio::test]
    async fn a_fetch_does_not_wait_for_the_memory_of_produce_requests() {
        let pool = RequestMemoryPool::new(BufferPool::new(1 << 20), 1 << 20, Some(100));
        let read = |api: ApiKey| {
            let frame = framed(&[(api as i16).to_be_bytes().repeat(50)]);
            // The API key arrives in two parts.
            let mut stream = AsyncReadExt::chain(&frame[..5], &frame[5..]);
            FrameReader::new(pool.clone()).next(&mut stream).now_or_never()
        };

        let _waiting_for_followers = read(ApiKey::Produce).unwrap().unwrap();
        assert!(read(ApiKey::Produce).is_none());
        for api in [ApiKey::Fetch, ApiKey::ApiVersions, ApiKey::Heartbeat, ApiKey::BrokerHeartbeat] {
            assert!(matches!(read(api), Some(Ok(Some(_)))), "{api}");
        }
    }
}
