//! Sends the AWS SDK's requests for credentials with `reqwest`, which `object_store` also uses.

use std::error::Error;

use aws_smithy_runtime_api::client::http::{
    HttpConnector, HttpConnectorFuture, SharedHttpClient, SharedHttpConnector, http_client_fn,
};
use aws_smithy_runtime_api::client::orchestrator::{HttpRequest, HttpResponse};
use aws_smithy_runtime_api::client::result::ConnectorError;

use super::ca_bundle::CaBundle;

pub(super) fn sdk_client(ca_bundle: CaBundle) -> SharedHttpClient {
    http_client_fn(move |_, _| SharedHttpConnector::new(ReqwestConnector(ca_bundle.clone())))
}

#[derive(Debug)]
struct ReqwestConnector(CaBundle);

impl HttpConnector for ReqwestConnector {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let builder = self.0.client_builder();
        HttpConnectorFuture::new(async { send(builder, request).await.map_err(ConnectorError::io) })
    }
}

async fn send(
    builder: reqwest::ClientBuilder,
    request: HttpRequest,
) -> Result<HttpResponse, Box<dyn Error + Send + Sync>> {
    let request = request.try_into_http1x()?.map(|body| body.bytes().unwrap_or_default().to_vec());
    let response = builder.build()?.execute(request.try_into()?).await?;

    let status = response.status().into();
    let headers = response.headers().clone().try_into()?;
    let mut response = HttpResponse::new(status, response.bytes().await?.into());
    *response.headers_mut() = headers;
    Ok(response)
}
