//! A TLS configuration that follows its settings, and the files that they name.
//!
//! What cannot be read never replaces what could: the old certificates stay in use.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;

use super::SecurityConfigError;
use super::files::{self, ModificationTime};
use super::tls::TlsSettings;

/// Makes the configuration from the settings.
type TlsConfigLoader<C> = Box<dyn Fn(&TlsSettings) -> Result<Arc<C>, SecurityConfigError> + Send + Sync>;

/// A configuration for servers or clients.
pub(super) struct ReloadingTlsConfig<C> {
    read: TlsConfigLoader<C>,
    last: Mutex<LastLoadedTlsConfig<C>>,
}

/// What was read last.
struct LastLoadedTlsConfig<C> {
    settings: TlsSettings,
    /// When each file was changed, as far as it is known.
    files: Vec<(String, Option<ModificationTime>)>,
    /// The configuration, or why there has been none yet.
    config: Result<Arc<C>, SecurityConfigError>,
    /// Why the files could not be read after their last change.
    unreadable: Option<SecurityConfigError>,
}

impl<C> fmt::Debug for ReloadingTlsConfig<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReloadingTlsConfig").field("settings", &self.last.lock().settings).finish_non_exhaustive()
    }
}

impl<C> ReloadingTlsConfig<C> {
    pub(super) fn new(
        settings: TlsSettings,
        read: impl Fn(&TlsSettings) -> Result<Arc<C>, SecurityConfigError> + Send + Sync + 'static,
    ) -> ReloadingTlsConfig<C> {
        let (files, config) = (modification_times(&settings), read(&settings));
        ReloadingTlsConfig {
            read: Box::new(read),
            last: Mutex::new(LastLoadedTlsConfig { settings, files, config, unreadable: None }),
        }
    }

    /// Returns the configuration.
    ///
    /// # Errors
    /// It could never be read.
    pub(super) fn get(&self) -> Result<Arc<C>, SecurityConfigError> {
        self.last.lock().config.clone()
    }

    /// Reads the files again if they have changed.
    pub(super) fn look(&self) {
        let mut last = self.last.lock();
        let files = modification_times(&last.settings);
        // A file may be missing for a moment, or be deleted once it was read.
        if files == last.files || files.iter().any(|(_, changed)| changed.is_none()) {
            return;
        }
        last.files = files;
        match (self.read)(&last.settings) {
            Ok(config) => {
                tracing::info!("read changed certificates");
                (last.config, last.unreadable) = (Ok(config), None);
            }
            Err(error) => {
                tracing::warn!(%error, "could not reload the certificates: the old ones stay in use");
                last.unreadable = Some(error);
            }
        }
    }

    /// Returns why the files could not be read after their last change.
    pub(super) fn unreadable(&self) -> Option<SecurityConfigError> {
        self.last.lock().unreadable.clone()
    }

    /// Follows new settings. Returns whether they differ from the old ones.
    ///
    /// # Errors
    /// What they name cannot be read. The old configuration stays in use.
    pub(super) fn set(&self, settings: TlsSettings) -> Result<bool, SecurityConfigError> {
        let mut last = self.last.lock();
        if last.settings == settings && last.config.is_ok() {
            return Ok(false);
        }
        let (files, config) = (modification_times(&settings), (self.read)(&settings)?);
        *last = LastLoadedTlsConfig { settings, files, config: Ok(config), unreadable: None };
        Ok(true)
    }
}

fn modification_times(settings: &TlsSettings) -> Vec<(String, Option<ModificationTime>)> {
    settings.files().map(|path| (path.to_owned(), files::changed(path))).collect()
}
