//! Writes queued requests to a connection.

use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::{Buf, Bytes};
use tokio::io::AsyncWriteExt;
use tokio::sync::mpsc;

use super::{ConnectionState, OutgoingRequest, RequestCompletionSender};
use crate::ConnectionFactory;

/// Writes requests until the queue is closed or an error occurs.
pub(super) async fn write(
    mut writer: impl AsyncWriteExt + Unpin,
    shared: &ConnectionState,
    mut queue: mpsc::UnboundedReceiver<OutgoingRequest>,
    connector: &ConnectionFactory,
) -> io::Result<()> {
    while let Some(OutgoingRequest { mut frame, correlation_id, reply }) = queue.recv().await {
        // Wait out the throttle time that the broker has requested (KIP-219).
        let muted_until = shared.muted_until.load(Ordering::Relaxed);
        if muted_until > 0 {
            let throttle_time = Duration::from_millis(muted_until).saturating_sub(connector.clock.monotonic());
            connector.clock.sleep(throttle_time).await;
        }

        let write_completion = match reply {
            RequestCompletionSender::Response(reply) => {
                // Register the request before writing it, so that its response cannot arrive first.
                shared.pending_responses.lock().push_back((correlation_id, reply));
                if shared.in_flight.load(Ordering::Relaxed) == 0 {
                    shared.restart_response_timer();
                }
                shared.in_flight.fetch_add(1, Ordering::Release);
                None
            }
            RequestCompletionSender::Write(write_completion) => Some(write_completion),
        };

        while frame.has_remaining() {
            if writer.write_buf(&mut frame).await? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
            // Upload progress extends the timeout only if no earlier request is waiting for its response.
            let own_in_flight = usize::from(write_completion.is_none());
            let is_oldest = shared.in_flight.load(Ordering::Relaxed) <= own_in_flight;
            if is_oldest && frame.has_remaining() {
                shared.record_partial_transfer(connector);
            }
        }

        // TLS may buffer the last bytes until the stream is flushed.
        if write_completion.is_some() || queue.is_empty() {
            writer.flush().await?;
        }
        if let Some(write_completion) = write_completion {
            // The caller may have cancelled.
            let _ = write_completion.send(Bytes::new());
        }
    }
    Ok(())
}
