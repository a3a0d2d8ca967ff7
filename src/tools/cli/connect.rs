//! Connection options shared by every command that talks to a cluster: bootstrap servers and client configs.

use std::fmt::Display;
use std::future::Future;
use std::path::PathBuf;
use std::sync::Arc;

use clap::Args;
use strandline_admin::Admin;
use strandline_client::ConnectionFactory;
use strandline_common::clock::SystemClock;
use strandline_common::transport::TcpTransport;
use strandline_config::adopt::{ClientSettingOrigin, NormalizedClientSettings, adopt, is_for_registry};
use strandline_config::{ConfigScope, ConfigValues, find, properties};
use strandline_network::notices::WarningLogSubscriber;
use strandline_registry::client::RegistryClient;
use strandline_registry::client::settings::Settings;
use strandline_scan::ValueSchemas;
use strandline_scan::formats::SchemaLookup;
use strandline_security::{ClientSecurity, Secret};
use tokio::runtime::{Builder, Handle, Runtime};

use super::Failure;
use super::output::Output;

/// The options for the connection to a cluster.
#[derive(Debug, Args)]
pub(super) struct Connect {
    /// Bootstrap servers of the cluster [default: 127.0.0.1:9092]
    #[arg(short = 'b', long, global = true, value_name = "HOST:PORT,..")]
    bootstrap_server: Option<String>,
    /// Kafka client properties file, for example with TLS and authentication settings
    #[arg(long, global = true, value_name = "FILE")]
    command_config: Option<PathBuf>,
    /// Kafka client config, such as client.id=loader (may be repeated)
    #[arg(short = 'X', global = true, value_name = "KEY=VALUE")]
    client_configs: Vec<Secret>,
    /// The option to name in errors about the file, if it is not `--command-config`.
    #[arg(skip)]
    file_option: Option<&'static str>,
}

impl Connect {
    /// Returns connection options for a second cluster, which a command specifies with its own flags.
    pub(super) fn for_second_cluster(servers: &str, option: &'static str, file: Option<PathBuf>) -> Connect {
        let bootstrap_server = Some(servers.to_owned());
        Connect { bootstrap_server, command_config: file, client_configs: Vec::new(), file_option: Some(option) }
    }

    /// Builds the client configuration for `scope`. `own` holds configs derived from the command's other options. In
    /// increasing precedence: the config file, `overrides`, then `-X`.
    pub(super) fn values(&self, scope: ConfigScope, overrides: &[(&str, &str)]) -> Result<ConfigValues, Failure> {
        self.collect(self.bootstrap_server.as_deref(), scope, overrides)
    }

    /// Builds a client configuration that uses `servers` instead of `--bootstrap-server`.
    pub(super) fn values_at(&self, servers: &str, scope: ConfigScope) -> Result<ConfigValues, Failure> {
        self.collect(Some(servers), scope, &[])
    }

    fn collect(
        &self,
        servers: Option<&str>,
        scope: ConfigScope,
        overrides: &[(&str, &str)],
    ) -> Result<ConfigValues, Failure> {
        let file = self.read_config_file()?;
        let mut pairs = vec![("bootstrap.servers", "127.0.0.1:9092"), ("client.id", "strandline")];
        // One file is often shared by producers, consumers and tools, so ignore keys that belong to other client types.
        let file_pairs = file.pairs.iter().filter(|(key, _)| find(scope, key).is_some());
        pairs.extend(file_pairs.map(|(key, value)| (*key, value.as_str())));
        pairs.extend(servers.map(|servers| ("bootstrap.servers", servers)));
        pairs.extend(overrides);

        let flag_pairs: Vec<_> =
            self.client_configs.iter().map(|text| parse_key_value("-X", text.reveal())).collect::<Result<_, _>>()?;
        pairs.extend(flag_pairs.iter().map(|(key, value)| (*key, value.as_str())));
        pairs.retain(|(key, _)| !is_for_registry(key));

        // Later values override earlier ones, even if the key is spelled differently.
        let (values, notices) = ConfigValues::client(scope, pairs)?;
        for notice in file.notices.into_iter().chain(notices) {
            eprintln!("strandline: {notice}");
        }
        Ok(values)
    }

    /// Returns the schema registry settings, using `url` or else the client configs. Returns `None` if no registry is
    /// configured.
    pub(super) fn registry_settings(&self, url: Option<&str>) -> Result<Option<Settings>, Failure> {
        let file = self.read_config_file()?;
        let mut pairs: Vec<(String, String)> =
            file.pairs.into_iter().map(|(key, value)| (key.to_owned(), value)).collect();
        pairs.extend(file.registry);
        for config in &self.client_configs {
            let (key, value) = parse_key_value("-X", config.reveal())?;
            pairs.push((key.to_owned(), value));
        }

        let settings =
            Settings::from_config(url.map(|url| ("url", url)), &pairs).map_err(|error| Failure::Message(error.0))?;
        settings.iter().flat_map(|settings| &settings.notices).for_each(|notice| eprintln!("strandline: {notice}"));
        Ok(settings)
    }

    /// Returns a schema lookup backed by the registry that [`Connect::registry_settings`] resolves.
    pub(super) fn catalog(&self, url: Option<&str>, connector: &ConnectionFactory) -> Result<SchemaLookup, Failure> {
        let client =
            |settings| Arc::new(RegistryClient::new(settings, connector.transport.clone(), connector.clock.clone()));
        let registry = self.registry_settings(url)?.map(client);
        let runtime = connector.runtime.clone();
        Ok(Arc::new(move |form| Ok(registry.clone().map(|client| ValueSchemas::new(client, runtime.clone(), form)))))
    }

    /// Returns the configs to pass to a Python client. Later entries override earlier ones.
    pub(super) fn python_configs(&self) -> Result<Vec<(String, String)>, Failure> {
        let file = self.read_config_file()?;
        file.notices.iter().for_each(|notice| eprintln!("strandline: {notice}"));

        let defaults = [("bootstrap.servers", "127.0.0.1:9092"), ("client.id", "strandline")];
        let mut pairs: Vec<_> = defaults.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        let file_pairs =
            file.pairs.into_iter().filter(|(key, _)| find(ConfigScope::Admin, key).is_some() || is_for_registry(key));
        pairs.extend(file_pairs.map(|(key, value)| (key.to_owned(), value)).chain(file.registry));
        pairs.extend(self.bootstrap_server.clone().map(|servers| ("bootstrap.servers".to_owned(), servers)));
        for config in &self.client_configs {
            pairs.push(parse_key_value("-X", config.reveal()).map(|(key, value)| (key.to_owned(), value))?);
        }
        Ok(pairs)
    }

    /// Reads the configs from the `--command-config` file.
    fn read_config_file(&self) -> Result<NormalizedClientSettings, Failure> {
        let Some(path) = &self.command_config else { return Ok(NormalizedClientSettings::default()) };
        let option = self.file_option.unwrap_or("--command-config");
        let fail = |cause: &dyn Display| Failure::Message(format!("{option} {}: {cause}", path.display()));
        let bytes = std::fs::read(path).map_err(|cause| fail(&cause))?;
        let pairs = properties::read(&bytes).map_err(|cause| fail(&cause))?;
        adopt(ConfigScope::Client, ClientSettingOrigin::Shared, pairs).map_err(|cause| fail(&cause))
    }
}

/// Parses a number of bytes, which may have a unit.
pub(super) fn parse_size<T: std::str::FromStr>(text: &str) -> Result<T, String> {
    let bytes = strandline_common::units::bytes(text).map(|bytes| bytes.to_string());
    bytes
        .as_deref()
        .unwrap_or(text)
        .parse()
        .map_err(|_| "it must be a number of bytes, or a size such as 500kB or 2GiB".to_owned())
}

/// Parses a throttle of at least `LEAST` bytes per second.
pub(super) fn parse_throttle<const LEAST: i64>(text: &str) -> Result<u64, String> {
    let bytes = Some(parse_size::<i64>(text)?).filter(|bytes| *bytes >= LEAST);
    bytes.map(i64::unsigned_abs).ok_or_else(|| format!("it must be at least {LEAST}"))
}

/// Splits the `KEY=VALUE` argument of `option`. A duration or size with a unit is converted to the plain number that
/// the key expects.
pub(super) fn parse_key_value<'a>(option: &str, text: &'a str) -> Result<(&'a str, String), Failure> {
    text.split_once('=')
        .filter(|(key, _)| !key.is_empty())
        .map(|(key, value)| (key, strandline_common::units::config_text(key, value)))
        .ok_or_else(|| Failure::Message(format!("{option} {text:?}: it must be KEY=VALUE")))
}

/// Runs a command that makes blocking calls to a cluster. It runs on the current thread, outside the Tokio runtime.
pub(super) fn run_blocking_command(
    command: impl FnOnce(ConnectionFactory) -> Result<(), Failure>,
) -> Result<(), Failure> {
    let runtime = runtime()?;
    let connector = ConnectionFactory {
        transport: TcpTransport::shared(),
        clock: SystemClock::shared(),
        runtime: runtime.handle().clone(),
        tokens: None,
        security: ClientSecurity::default(),
    };

    let result = command(connector);
    runtime.shutdown_background();
    result
}

fn runtime() -> std::io::Result<Runtime> {
    WarningLogSubscriber::show(|_, message| eprintln!("strandline: {message}"));
    Builder::new_multi_thread().worker_threads(2).thread_name("strandline").enable_all().build()
}

/// Returns a future that completes on Ctrl-C or SIGTERM. After this call, neither signal terminates the process
/// automatically.
pub(super) fn stop_signal() -> std::io::Result<impl Future<Output = ()> + Send> {
    let mut interrupts = super::os::interrupts()?;
    let mut terminations = super::os::terminations()?;
    Ok(async move {
        tokio::select! {
            _ = interrupts.recv() => {}
            _ = terminations.recv() => {}
        }
    })
}

/// Runs a command that manages a cluster, and flushes its output even if it fails.
pub(super) fn run_admin(
    values: &ConfigValues,
    command: impl AsyncFnOnce(&Admin, &mut Output) -> Result<(), Failure>,
) -> Result<(), Failure> {
    run(async |connector| {
        let admin = Admin::new(connector, values)?;
        // Report an unreachable cluster immediately instead of after `default.api.timeout.ms`.
        admin.network().any_connection().await?;

        let mut output = Output::stdout();
        let result = command(&admin, &mut output).await;
        output.flush()?;
        result
    })
}

/// Runs an async command on a new Tokio runtime, which is shut down when the command finishes.
pub(super) fn run<F: Future<Output = Result<(), Failure>>>(
    command: impl FnOnce(ConnectionFactory) -> F,
) -> Result<(), Failure> {
    let runtime = runtime()?;
    let result = runtime.block_on(async {
        let runtime = Handle::current();
        command(ConnectionFactory {
            transport: TcpTransport::shared(),
            clock: SystemClock::shared(),
            runtime,
            tokens: None,
            security: ClientSecurity::default(),
        })
        .await
    });

    // Do not let a thread blocked on stdin, or an unresponsive broker, delay the exit.
    runtime.shutdown_background();
    result
}
