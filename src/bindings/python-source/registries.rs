//! Finds the schema registry of an unpickled message.
//!
//! A pickle contains only the registry's URLs, because messages may be passed to places that must not see credentials.
//! The locks in this module are taken only with the GIL, so a forked child never inherits a held lock.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use strandline_common::clock::SystemClock;
use strandline_common::transport::{SharedTransport, TcpTransport};
use strandline_registry::client::RegistryClient;
use strandline_registry::client::settings::Settings;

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

/// Returns a registry's URLs, without credentials.
pub fn urls(registry: &RegistryClient) -> String {
    let urls = registry.settings().urls.iter().map(|url| {
        let scheme = if url.is_secure { "https" } else { "http" };
        format!("{scheme}://{}{}", url.authority(), url.path)
    });
    urls.collect::<Vec<_>>().join(",")
}

/// Returns this process's newest client for these URLs, or else a client without credentials.
pub fn find(wanted: &str) -> Option<Arc<RegistryClient>> {
    let known = OPEN.lock().iter().rev().filter_map(Weak::upgrade).find(|registry| urls(registry) == wanted);
    known.or_else(|| {
        let registry = open(Settings::from_config([("url", wanted)], &[]).ok()??, TcpTransport::shared());
        *LAST_ANONYMOUS.lock() = Some(registry.clone());
        Some(registry)
    })
}
