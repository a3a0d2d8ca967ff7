//! Opens the stream to a broker through the SOCKS5 proxy in `socks5.proxy`.

use std::time::Duration;

use strandline_common::address::HostPort;
use strandline_common::transport::{BoxStream, SharedTransport};
use strandline_protocol::ErrorCode;
use strandline_security::socks5::{Socks5Error, Socks5Proxy};

use crate::{ClientError, ConnectStage, ConnectionFactory, Result};

impl ConnectionFactory {
    /// Returns the transport for HTTP requests, such as those to a token endpoint.
    pub(crate) fn http_transport(&self) -> SharedTransport {
        match &self.security.proxy {
            Some(proxy) => proxy.transport(self.transport.clone(), self.clock.clone()),
            None => self.transport.clone(),
        }
    }

    /// Connects to `host:port` through `proxy`. `timeout` applies to the proxy and to the broker separately, so that
    /// an error can say which of them did not respond.
    pub(crate) async fn connect_through(
        &self,
        proxy: &Socks5Proxy,
        host: &str,
        port: u16,
        timeout: Duration,
        on_progress: &(dyn Fn(ConnectStage) + Sync),
    ) -> Result<BoxStream> {
        let to_client_error = |error: Socks5Error| {
            let address = HostPort::new(host, port).to_string();
            let message = error.to_string();
            match error {
                // Retrying cannot help.
                Socks5Error::Login(..) => {
                    let context = format!("no connection to {address}");
                    ClientError::with_message(ErrorCode::SASL_AUTHENTICATION_FAILED, context, Some(&message))
                }
                _ => ClientError::disconnected(&address.into(), message),
            }
        };

        on_progress(ConnectStage::ReachingProxy);
        let mut stream = proxy.open(&self.transport, &self.clock, timeout).await.map_err(to_client_error)?;
        on_progress(ConnectStage::Tunneling);
        proxy.tunnel(&mut stream, host, port, &self.clock, timeout).await.map_err(to_client_error)?;
        Ok(stream)
    }
}
