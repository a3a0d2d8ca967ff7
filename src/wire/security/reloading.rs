//! A TLS configuration that reloads when its settings, or the files that they refer to, change.
//!
//! A failed reload never replaces a working configuration: the old certificates stay in use.

use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;

use super::SecurityConfigError;
use super::files::{self, ModificationTime};
use super::tls::TlsSettings;

/// Builds the TLS configuration from the settings.
type TlsConfigLoader<C> = Box<dyn Fn(&TlsSettings) -> Result<Arc<C>, SecurityConfigError> + Send + Sync>;

/// A reloadable TLS configuration for a server or a client.
pub(super) struct ReloadingTlsConfig<C> {
    loader: TlsConfigLoader<C>,
    last_loaded: Mutex<LastLoadedTlsConfig<C>>,
}

/// The state left by the most recent load.
struct LastLoadedTlsConfig<C> {
    settings: TlsSettings,
    /// The path and modification time of each file, or `None` for the time if it could not be read.
    files: Vec<(String, Option<ModificationTime>)>,
    /// The configuration, or the error if it has never loaded successfully.
    config: Result<Arc<C>, SecurityConfigError>,
    /// Why the files could not be read after their last change.
    reload_error: Option<SecurityConfigError>,
}

impl<C> fmt::Debug for ReloadingTlsConfig<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReloadingTlsConfig")
            .field("settings", &self.last_loaded.lock().settings)
            .finish_non_exhaustive()
    }
}

impl<C> ReloadingTlsConfig<C> {
    pub(super) fn new(
        settings: TlsSettings,
        read: impl Fn(&TlsSettings) -> Result<Arc<C>, SecurityConfigError> + Send + Sync + 'static,
    ) -> ReloadingTlsConfig<C> {
        let files = modification_times(&settings);
        let config = read(&settings);
        ReloadingTlsConfig {
            loader: Box::new(read),
            last_loaded: Mutex::new(LastLoadedTlsConfig { settings, files, config, reload_error: None }),
        }
    }

    /// Returns the configuration.
    ///
    /// # Errors
    /// If the configuration has never loaded successfully.
    pub(super) fn get(&self) -> Result<Arc<C>, SecurityConfigError> {
        self.last_loaded.lock().config.clone()
    }

    /// Reads the files again if they have changed.
    pub(super) fn reload_if_changed(&self) {
        let mut last = self.last_loaded.lock();
        let files = modification_times(&last.settings);
        // Keep the current configuration while a file is missing: it may be mid-replacement, or was deleted after
        // loading.
        if files == last.files || files.iter().any(|(_, changed)| changed.is_none()) {
            return;
        }

        last.files = files;
        match (self.loader)(&last.settings) {
            Ok(config) => {
                tracing::info!("read changed certificates");
                last.config = Ok(config);
                last.reload_error = None;
            }
            Err(error) => {
                tracing::warn!(%error, "could not reload the certificates: the old ones stay in use");
                last.reload_error = Some(error);
            }
        }
    }

    /// Returns why the files could not be read after their last change.
    pub(super) fn unreadable(&self) -> Option<SecurityConfigError> {
        self.last_loaded.lock().reload_error.clone()
    }

    /// Reloads the configuration with new settings. Returns `false` without reloading if the same settings are already
    /// loaded.
    ///
    /// # Errors
    /// If the new certificates or keys cannot be loaded. The old configuration stays in use.
    pub(super) fn set(&self, settings: TlsSettings) -> Result<bool, SecurityConfigError> {
        let mut last = self.last_loaded.lock();
        if last.settings == settings && last.config.is_ok() {
            return Ok(false);
        }
        let files = modification_times(&settings);
        let config = (self.loader)(&settings)?;
        *last = LastLoadedTlsConfig { settings, files, config: Ok(config), reload_error: None };
        Ok(true)
    }
}

fn modification_times(settings: &TlsSettings) -> Vec<(String, Option<ModificationTime>)> {
    settings.files().map(|path| (path.to_owned(), files::changed(path))).collect()
}
