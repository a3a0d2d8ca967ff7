//! `strandline console`: serves a web page that shows a cluster, until Ctrl-C.

use std::io::Write;
use std::sync::Arc;

use clap::Args;
use strandline_admin::Admin;
use strandline_config::ConfigScope;
use strandline_console::{self as console, Options};
use strandline_registry::client::RegistryClient;

use super::connect::{self, Connect};
use super::{Failure, os};

/// A short request timeout, so that the page shows an error instead of hanging.
const TIMEOUT: (&str, &str) = ("default.api.timeout.ms", "10000");

#[derive(Debug, Args)]
#[command(after_help = "Example: strandline console 127.0.0.1:9092 --open")]
pub(super) struct Console {
    /// Bootstrap servers of the cluster [default: 127.0.0.1:9092]
    #[arg(value_name = "HOST:PORT,..")]
    bootstrap: Option<String>,
    #[command(flatten)]
    connect: Connect,
    /// Address to serve the console on; port 0 picks a free port. Anyone who can reach it can read all records
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:0")]
    http: String,
    /// Schema registry URL, for decoding Avro and Protobuf values [default: the schema.registry.url client config]
    #[arg(long, value_name = "URL")]
    schema_registry: Option<String>,
    /// Allow editing configs in the console
    #[arg(long)]
    allow_changes: bool,
    /// Open the console in a browser
    #[arg(long)]
    open: bool,
}

impl Console {
    pub(super) fn run(self) -> Result<(), Failure> {
        let invalid = || format!("--http {:?}: it must be HOST:PORT, such as 127.0.0.1:8080", self.http);
        let (host, port) = self.http.rsplit_once(':').ok_or_else(invalid)?;
        let port: u16 = port.parse().map_err(|_| invalid())?;
        let host = host.trim_start_matches('[').trim_end_matches(']');

        let mut overrides = vec![TIMEOUT];
        overrides.extend(self.bootstrap.as_deref().map(|servers| ("bootstrap.servers", servers)));
        let values = self.connect.values(ConfigScope::Admin, &overrides)?;
        let registry = self.connect.registry_settings(self.schema_registry.as_deref())?;

        connect::run(async |connector| {
            let registry = registry.map(|settings| {
                Arc::new(RegistryClient::new(settings, connector.transport.clone(), connector.clock.clone()))
            });
            let mut terminate = os::terminations()?;
            let admin = Admin::new(connector, &values)?;
            // Report a wrong address on the command line rather than in the page.
            admin.network().any_connection().await?;

            let options = Options { can_change: self.allow_changes, registry, ..Options::default() };
            let served = console::serve(admin, options, host, port).await;
            let served = served.map_err(|error| format!("--http {}: {error}", self.http))?;
            println!("console at {}", served.url());
            std::io::stdout().flush()?;
            if self.open {
                open(served.url());
            }

            tokio::select! {
                interrupted = tokio::signal::ctrl_c() => interrupted?,
                _ = terminate.recv() => {}
            }
            served.close().await;
            Ok(())
        })
    }
}

/// Opens the page in the user's browser.
fn open(url: &str) {
    let null = std::process::Stdio::null;
    let ignored = std::process::Stdio::null();
    let (program, arguments) = os::BROWSER;
    let opened = std::process::Command::new(program).args(arguments).arg(url).stdout(null()).stderr(ignored).spawn();
    if let Err(error) = opened {
        eprintln!("strandline: could not open a browser ({program}: {error}): open {url} manually");
    }
}
