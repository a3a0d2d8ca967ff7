//! A broker's raw, unvalidated properties.

use std::fmt;
use std::ops::{Deref, DerefMut};

use serde::{Deserialize, Serialize};
use strandline_config::{ConfigScope, redacted};

/// Property names and values. The `Debug` output redacts passwords, because it may be logged.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub(super) struct Properties(pub(super) Vec<(String, String)>);

impl fmt::Debug for Properties {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map()
            .entries(self.iter().map(|(name, value)| (name, redacted(ConfigScope::Broker, name, value))))
            .finish()
    }
}

impl Deref for Properties {
    type Target = Vec<(String, String)>;

    fn deref(&self) -> &Vec<(String, String)> {
        &self.0
    }
}

impl DerefMut for Properties {
    fn deref_mut(&mut self) -> &mut Vec<(String, String)> {
        &mut self.0
    }
}

#[cfg(test)]
mod tests {
    use crate::BrokerSettings;

    #[test]
    fn settings_are_formatted_without_passwords() {
        let mut settings = BrokerSettings::new();
        settings.set("num.partitions", "4711");
        settings.set("ssl.keystore.password", "hush");
        settings.set("listener.name.outside.ssl.key.password", "hush");
        let text = format!("{settings:?}");
        assert!(text.contains("4711") && !text.contains("hush"), "{text}");
    }
}
