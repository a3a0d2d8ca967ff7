//! Gets credentials from `AWS_CONTAINER_CREDENTIALS_FULL_URI`, which `object_store` supports only with a token file.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use reqwest::Url;
use serde_json::Value;

use super::ca_bundle::CaBundle;
use super::refresh::LoadedCredentials;

const TIMEOUT: Duration = Duration::from_secs(10);
/// The ECS and EKS agents, which AWS's SDKs also contact without TLS.
const AGENTS: [IpAddr; 3] = [
    IpAddr::V4(Ipv4Addr::new(169, 254, 170, 2)),
    IpAddr::V4(Ipv4Addr::new(169, 254, 170, 23)),
    IpAddr::V6(Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x23)),
];

/// Parses the endpoint's URI, and rejects one that would send credentials over the network unencrypted.
pub(super) fn parse_uri(text: &str) -> Result<Url, String> {
    let is_allowed = |url: &Url| {
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
        let is_local = host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback() || AGENTS.contains(&address));
        url.scheme() == "https" || is_local || host == "localhost"
    };
    Url::parse(text).ok().filter(is_allowed).ok_or_else(|| {
        "AWS_CONTAINER_CREDENTIALS_FULL_URI must use HTTPS, a loopback address, or the ECS or EKS agent".to_owned()
    })
}

/// Requests credentials. Must be called on one of the runtime's blocking threads.
pub(super) fn load(url: &Url, token: Option<&str>, ca_bundle: &CaBundle) -> Result<LoadedCredentials, String> {
    let response = tokio::runtime::Handle::current().block_on(request(url, token, ca_bundle));
    let loaded = response.map_err(|error| error.without_url().to_string()).and_then(|body| parse(&body));
    loaded.map_err(|reason| format!("cannot get credentials from AWS_CONTAINER_CREDENTIALS_FULL_URI: {reason}"))
}

async fn request(url: &Url, token: Option<&str>, ca_bundle: &CaBundle) -> reqwest::Result<bytes::Bytes> {
    let mut request = ca_bundle.client_builder().no_proxy().timeout(TIMEOUT).build()?.get(url.clone());
    if let Some(token) = token {
        request = request.header("authorization", token);
    }
    request.send().await?.error_for_status()?.bytes().await
}

fn parse(body: &[u8]) -> Result<LoadedCredentials, String> {
    let document: Value = serde_json::from_slice(body).map_err(|_| "its response is not JSON")?;
    LoadedCredentials::from_json(&document)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_local_endpoints_may_omit_tls() {
        for uri in ["https://example.com/a", "http://localhost:1/", "http://127.0.0.2/", "http://[::1]/"] {
            assert!(parse_uri(uri).is_ok(), "{uri}");
        }
        for uri in ["http://example.com/", "http://192.0.2.1/", "path"] {
            assert!(parse_uri(uri).is_err(), "{uri}");
        }
    }
}
