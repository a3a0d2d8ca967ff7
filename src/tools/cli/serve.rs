//! `strandline serve`: runs one broker until SIGTERM or Ctrl-C, or for as long as a command runs.

use std::ffi::{OsStr, OsString};
use std::io::{IsTerminal, Write};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use strandline_cluster::{BrokerSettings, RunningBroker, StartError, check_single, serve_for_parent};
use strandline_common::{blocking, log_levels};
use strandline_security::Secret;
use tokio::runtime::Runtime;

use super::{Failure, os, wrapped};

/// The default listen address. It is loopback-only because authentication is off by default.
const LISTEN: &str = "127.0.0.1:9092";
/// How long the process waits for its threads after the broker has stopped.
const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub(super) struct Serve {
    /// Kafka server.properties file. Unset configs use their defaults. Without a file,
    /// group.initial.rebalance.delay.ms is 0, so new consumer groups start immediately
    file: Option<PathBuf>,
    /// Broker config that overrides the properties file (may be repeated)
    #[arg(long = "override", value_name = "KEY=VALUE")]
    overrides: Vec<Secret>,
    /// Read the KAFKA_* and CLUSTER_ID environment variables, like the apache/kafka image. They override the properties
    /// file
    #[arg(long, conflicts_with = "listen")]
    from_env: bool,
    /// Data directory (log.dirs), or an object store URL such as s3://BUCKET/PREFIX [default: strandline-data, or a
    /// temporary directory when running a command]
    #[arg(long, value_name = "DIR", value_parser = super::data_dir())]
    data_dir: Option<PathBuf>,
    /// Address to listen on; port 0 picks a free port [default: 127.0.0.1:9092]
    #[arg(long, value_name = "HOST:PORT")]
    listen: Option<String>,
    /// Port to listen on, short for --listen 127.0.0.1:PORT
    #[arg(long, conflicts_with_all = ["listen", "from_env", "for_parent"])]
    port: Option<u16>,
    /// Serve metrics (/metrics) and health checks (/healthz, /readyz, /readyz/in-sync) on this address [default: disabled]
    #[arg(long, value_name = "HOST:PORT")]
    http: Option<String>,
    /// Log level: error, warn, info, debug, trace, or a filter such as `info,strandline::replica=debug`. Logs go to
    /// stderr [default: info, or warn when running a command]
    #[arg(long, value_name = "LEVEL", env = "STRANDLINE_LOG")]
    log_level: Option<String>,
    /// Read the settings and further commands from stdin: for a parent that runs a cluster of processes
    #[arg(long, hide = true, conflicts_with_all = ["file", "overrides", "data_dir", "listen", "http"])]
    for_parent: bool,
    /// Command to run once the broker is ready, with KAFKA_BOOTSTRAP_SERVERS (and SCHEMA_REGISTRY_URL, if enabled) in
    /// its environment. When the command finishes, the broker stops and exits with the command's status
    #[arg(last = true, conflicts_with = "for_parent")]
    command: Vec<OsString>,
}

impl Serve {
    pub(super) fn run(mut self) -> Result<(), Failure> {
        // A lone `.properties` argument after `--` is the config file, not a command.
        if let ([word], None) = (self.command.as_slice(), &self.file)
            && word.as_encoded_bytes().ends_with(b".properties")
        {
            self.file = self.command.pop().map(PathBuf::from);
        }
        if let Some(port) = self.port {
            self.listen = Some(format!("127.0.0.1:{port}"));
        }

        let level = self.log_level.as_deref().unwrap_or(if self.command.is_empty() { "info" } else { "warn" });
        log_levels::start(level, uses_colours(std::env::var_os("NO_COLOR").as_deref()))?;
        if let Err(error) = strandline_log::fs::raise_open_files_limit() {
            eprintln!("strandline: could not raise the limit on open files: {error}. Set it with `ulimit -n`");
        }

        let runtime = blocking::runtime_builder().enable_all().thread_name("strandline").build()?;
        let served = self.serve(&runtime);
        // A thread that waits for a hung disk must not keep the process alive.
        runtime.shutdown_timeout(RUNTIME_SHUTDOWN_TIMEOUT);
        served
    }

    fn serve(self, runtime: &Runtime) -> Result<(), Failure> {
        // This process is one broker of a local cluster, and its parent sends the settings over stdin.
        if self.for_parent {
            return runtime.block_on(async {
                let mut terminate = os::terminations()?;
                serve_for_parent(async move { terminate.recv().await.unwrap_or_default() }).await?;
                Ok(())
            });
        }

        let mut temporary_dir = None;
        let settings = self.settings(&mut temporary_dir)?;
        check_single(&settings)?;
        let has_command = !self.command.is_empty();

        runtime.block_on(async {
            let mut terminate = os::terminations()?;
            let mut interrupt = os::interrupts()?;
            let stopped = async {
                tokio::select! {
                    _ = terminate.recv() => {}
                    _ = interrupt.recv() => {}
                }
            };
            let broker = match RunningBroker::start_unless(stopped, settings).await {
                Err(StartError::Stopped) if has_command => return Err("stopped before the command was run".into()),
                Err(StartError::Stopped) => return Ok(()),
                started => started?,
            };

            // The broker is stopped even if the command fails, and the command's error takes precedence.
            if let [program, arguments @ ..] = self.command.as_slice() {
                let ran = wrapped::run(program, arguments, &broker).await;
                let stopped = broker.stop().await;
                return ran.and(stopped.map_err(Failure::from));
            }

            broker.log_unlimited_retention();
            println!("strandline is ready at {}", broker.advertised().join(","));
            std::io::stdout().flush()?;

            let died = broker.wait_for_unexpected_exit();
            tokio::pin!(died);
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
                Some(reason) = &mut died => return Err(format!("the broker has exited: {reason}").into()),
            }
            broker.stop().await?;
            Ok(())
        })
    }

    /// Combines the properties file, the environment and the flags. A command that has no data directory gets a
    /// temporary one, which is stored in `temporary_dir`.
    fn settings(
        &self,
        temporary_dir: &mut Option<strandline_cluster::temporary::TemporaryDir>,
    ) -> Result<BrokerSettings, Failure> {
        let mut settings = match &self.file {
            Some(file) => BrokerSettings::from_properties(file)?,
            None => BrokerSettings::new(),
        };
        if self.file.is_none() && !self.from_env {
            // For local development: a new group then gets its first record in 0.2 s instead of 3 s.
            settings.set("group.initial.rebalance.delay.ms", "0");
        }

        if self.from_env {
            let as_text = |(name, value): (OsString, OsString)| name.into_string().ok().zip(value.into_string().ok());
            settings = settings.with_variables(std::env::vars_os().filter_map(as_text))?;
        }
        for pair in &self.overrides {
            let (key, value) = super::connect::parse_key_value("--override", pair.reveal())?;
            settings.set(key, &value);
        }

        let mut settings = settings.resolve_providers(|name| std::env::var(name).ok())?;
        let has_command = !self.command.is_empty();
        match (&self.data_dir, settings.is_set("log.dirs") || settings.is_set("log.dir")) {
            (Some(dir), _) => settings.set("log.dirs", &dir.display().to_string()),
            (None, false) if has_command => {
                let dir = temporary_dir.insert(strandline_cluster::temporary::TemporaryDir::new()?);
                settings.set("log.dirs", &dir.path().display().to_string());
                settings = settings.without_sync();
            }
            (None, false) => settings.set("log.dirs", "strandline-data"),
            (None, true) => {}
        }

        if has_command && !settings.is_set("auto.create.topics.wait") {
            settings.set("auto.create.topics.wait", "false");
        }
        match (&self.listen, settings.is_set("listeners")) {
            (Some(listen), _) => settings.set("listeners", &format!("PLAINTEXT://{listen}")),
            (None, false) => settings.set("listeners", &format!("PLAINTEXT://{LISTEN}")),
            (None, true) => {}
        }
        if let Some(address) = &self.http {
            settings = settings.with_http(address);
        }
        if self.from_env {
            settings = settings.with_defaults_of_image();
        }
        Ok(settings)
    }
}

/// Returns whether to colour the log: only on a terminal, and only if `NO_COLOR` is unset or empty.
fn uses_colours(no_color: Option<&OsStr>) -> bool {
    std::io::stderr().is_terminal() && no_color.is_none_or(OsStr::is_empty) && os::enable_colours()
}
