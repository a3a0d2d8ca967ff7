//! Opens the connections of an [`HttpClient`](super::HttpClient): over its transport, through its proxy, and with TLS.

use std::error::Error;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use hyper::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_util::client::legacy::connect::proxy::Tunnel;
use hyper_util::client::legacy::connect::{Connected, Connection};
use hyper_util::rt::TokioIo;
use strandline_common::transport::{BoxStream, SharedTransport};
use tower_service::Service;

use super::{HttpProxy, HttpUrl};
use crate::tls::TlsClient;
use crate::tls_errors;

type ConnectError = Box<dyn Error + Send + Sync>;

#[derive(Clone)]
pub(super) struct HttpConnector {
    pub(super) transport: SharedTransport,
    pub(super) tls: Option<TlsClient>,
    pub(super) proxy: Option<HttpProxy>,
}

impl HttpConnector {
    async fn connect(self, uri: Uri) -> Result<HttpStream, ConnectError> {
        let url = HttpUrl::parse(&uri.to_string()).ok_or("its URL is invalid")?;
        let Some(proxy) = &self.proxy else {
            return Ok(HttpStream { io: TokioIo::new(self.connect_directly(&url).await?), is_proxied: false });
        };
        // A proxy forwards a plain request by its absolute URL.
        if !url.is_secure {
            return Ok(HttpStream { io: TokioIo::new(self.connect_directly(&proxy.url).await?), is_proxied: true });
        }

        let mut tunnel = Tunnel::new(proxy.url.to_uri()?, HttpConnector { proxy: None, ..self.clone() });
        if let Some(authorization) = &proxy.authorization {
            tunnel = tunnel.with_auth(authorization.reveal().parse()?);
        }
        let stream = tunnel.call(uri).await?.io.into_inner();
        Ok(HttpStream { io: TokioIo::new(self.secure(stream, &url).await?), is_proxied: false })
    }

    async fn connect_directly(&self, url: &HttpUrl) -> Result<BoxStream, ConnectError> {
        let stream = self.transport.connect(&url.host, url.port).await?;
        if url.is_secure { self.secure(stream, url).await } else { Ok(stream) }
    }

    async fn secure(&self, stream: BoxStream, url: &HttpUrl) -> Result<BoxStream, ConnectError> {
        let tls = self.tls.as_ref().ok_or("it needs TLS")?;
        tls.connect(stream, &url.host).await.map_err(|cause| tls_errors::explain(&cause, &url.host).into())
    }
}

impl Service<Uri> for HttpConnector {
    type Response = HttpStream;
    type Error = ConnectError;
    type Future = BoxFuture<'static, Result<HttpStream, ConnectError>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), ConnectError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(self.clone().connect(uri))
    }
}

pub(super) struct HttpStream {
    io: TokioIo<BoxStream>,
    is_proxied: bool,
}

impl Connection for HttpStream {
    fn connected(&self) -> Connected {
        Connected::new().proxy(self.is_proxied)
    }
}

impl Read for HttpStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_read(cx, buffer)
    }
}

impl Write for HttpStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.io).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}
