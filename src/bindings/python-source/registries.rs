//! Finds the schema registry of an unpickled message.
//!
//! A pickle contains only the registry's location: its URLs, and the addresses of the proxies that lead to it. It omits
//! credentials, because messages may be passed to places that must not see them.
//!
//! The locks in this module are taken only with the GIL, so a forked child never inherits a held lock.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use strandline_common::clock::SystemClock;
use strandline_common::transport::{SharedTransport, TcpTransport};
use strandline_registry::client::RegistryClient;
use strandline_registry::client::settings::Settings;

/// In a location, these precede the address of the HTTP proxy and then that of the SOCKS5 proxy.
const HTTP_PROXY: &str = " proxy=";
const SOCKS5_PROXY: &str = " socks5.proxy=";

static OPEN: Mutex<Vec<Weak<RegistryClient>>> = Mutex::new(Vec::new());
/// Keeps the schema cache alive from one unpickled message to the next.
static LAST_ANONYMOUS: Mutex<Option<Arc<RegistryClient>>> = Mutex::new(None);

/// Creates a registry client that [`find`] can return.
pub(crate) fn open(settings: Settings, transport: SharedTransport) -> Arc<RegistryClient> {
    let registry = Arc::new(RegistryClient::new(settings, transport, SystemClock::shared()));
    let mut open = OPEN.lock();
    open.retain(|other| other.strong_count() > 0);
    open.push(Arc::downgrade(&registry));
    registry
}

/// Returns a registry's URLs and proxies, without credentials.
pub fn location(registry: &RegistryClient) -> String {
    let settings = registry.settings();
    let mut parts = vec![urls(registry)];
    if let Some(proxy) = &settings.proxy {
        parts.push(format!("{HTTP_PROXY}{}://{}", scheme(proxy.url.is_secure), proxy.url.authority()));
    }
    if let Some(proxy) = &settings.socks5_proxy {
        parts.push(format!("{SOCKS5_PROXY}{}", proxy.address()));
    }
    parts.concat()
}

fn urls(registry: &RegistryClient) -> String {
    let urls = registry.settings().urls.iter();
    let urls = urls.map(|url| format!("{}://{}{}", scheme(url.is_secure), url.authority(), url.path));
    urls.collect::<Vec<_>>().join(",")
}

fn scheme(is_secure: bool) -> &'static str {
    if is_secure { "https" } else { "http" }
}

/// Returns a client for a [`location`]. Prefers this process's newest client for that location, then its newest client
/// for the same URLs, and otherwise creates a client without credentials.
pub fn find(wanted: &str) -> Option<Arc<RegistryClient>> {
    let (without_socks5, socks5_proxy) = wanted.split_once(SOCKS5_PROXY).unwrap_or((wanted, ""));
    let (wanted_urls, http_proxy) = without_socks5.split_once(HTTP_PROXY).unwrap_or((without_socks5, ""));

    let open: Vec<_> = OPEN.lock().iter().rev().filter_map(Weak::upgrade).collect();
    let same_location = open.iter().find(|registry| location(registry) == wanted);
    if let Some(registry) = same_location.or_else(|| open.iter().find(|registry| urls(registry) == wanted_urls)) {
        return Some(registry.clone());
    }

    let mut anonymous = LAST_ANONYMOUS.lock();
    if anonymous.as_ref().is_none_or(|registry| location(registry) != wanted) {
        let client_config = [("socks5.proxy".to_owned(), socks5_proxy.to_owned())];
        let settings = Settings::from_config([("url", wanted_urls), ("proxy", http_proxy)], &client_config).ok()??;
        *anonymous = Some(Arc::new(RegistryClient::new(settings, TcpTransport::shared(), SystemClock::shared())));
    }
    anonymous.clone()
}
