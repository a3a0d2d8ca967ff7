//! Sends the AWS SDK's requests for credentials with `reqwest`, which `object_store` also uses.

use std::error::Error;

use aws_smithy_runtime_api::client::http::{
    HttpConnector, HttpConnectorFuture, SharedHttpClient, SharedHttpConnector, http_client_fn,
};
use aws_smithy_runtime_api::client::orchestrator::{HttpRequest, HttpResponse};
use aws_smithy_runtime_api::client::result::ConnectorError;

pub(super) fn sdk_client() -> SharedHttpClient {
    http_client_fn(|_, _| SharedHttpConnector::new(ReqwestConnector))
}

#[derive(Debug)]
struct ReqwestConnector;

impl HttpConnector for ReqwestConnector {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        HttpConnectorFuture::new(async { send(request).await.map_err(ConnectorError::io) })
    }
}

async fn send(request: HttpRequest) -> Result<HttpResponse, Box<dyn Error + Send + Sync>> {
    let request = request.try_into_http1x()?.map(|body| body.bytes().unwrap_or_default().to_vec());
    let client = reqwest::Client::builder().redirect(reqwest::redirect::Policy::none()).build()?;
    let response = client.execute(request.try_into()?).await?;

    let status = response.status().into();
    let headers = response.headers().clone().try_into()?;
    let mut response = HttpResponse::new(status, response.bytes().await?.into());
    *response.headers_mut() = headers;
    Ok(response)
}
