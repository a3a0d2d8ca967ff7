//! The child side of a broker subprocess: executes the parent's commands, and exits when the parent does.
//!
//! [`child`](super::child) describes the parent side, and why the child cannot outlive its parent.

use std::io::{self, BufRead, Write};
use std::pin::Pin;
use std::sync::Arc;

use futures_util::FutureExt;
use parking_lot::Mutex;
use strandline_broker::BrokerSnapshot;
use strandline_common::supervisor::Supervisor;
use strandline_log::fs::faulty::DiskFaults;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::network::Network;
use super::orders::{Bound, BrokerCommand, BrokerReply, CommandTarget, FromChild, ProcessLine, StartupInfo, ToChild};
use super::running::{BoundBroker, RunningBroker, StartError};
use super::settings::BrokerSettings;

/// An error that terminates a broker subprocess.
#[derive(Debug, thiserror::Error)]
pub enum ControlError {
    /// Communication with the parent failed.
    #[error("{0}")]
    Parent(#[from] io::Error),
    /// The broker failed to start or stop. The error has also been reported to the parent.
    #[error(transparent)]
    Broker(#[from] StartError),
    /// The broker exited unexpectedly.
    #[error("the broker has exited: {0}")]
    Died(String),
}

/// Executes commands from stdin and responds on stdout, until the parent sends `Stop` or `terminated` completes. If the
/// parent exits, this process exits immediately.
///
/// # Errors
/// [`ControlError`].
pub async fn serve_for_parent(terminated: impl Future<Output = ()>) -> Result<(), ControlError> {
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(super::child::Signal::KILL)).map_err(io::Error::from)?;

    let (sender, mut requests) = mpsc::unbounded_channel();
    let target = Arc::new(Mutex::default());
    let reader_target = target.clone();
    Supervisor::default().spawn_thread("strandline-orders", move || read_commands(&sender, &reader_target))?;

    let settings = BrokerSettings::new();
    let network = Network::new(settings.transport.clone(), settings.socket_clock.clone());
    let mut child = Controlled {
        network,
        settings,
        disk: DiskFaults::default(),
        stage: Stage::Unbound,
        unexpected_exit: None,
        target,
    };

    tokio::pin!(terminated);
    // After a signal, the broker hands its partitions over to other brokers. `Stop` is sent when the whole cluster
    // stops, so no broker could take them.
    let (request, hand_over) = loop {
        tokio::select! {
            () = &mut terminated => break (None, true),
            reason = wait_for_unexpected_exit(&mut child.unexpected_exit) => return Err(ControlError::Died(reason)),
            request = requests.recv() => match request {
                Some(ProcessLine { id, message: ToChild::Stop }) => break (Some(id), false),
                Some(request) => child.execute(request).await?,
                // Stdin has closed, so the reader thread is about to kill the process.
                None => std::future::pending().await,
            },
        }
    };

    let stopped = match child.stage {
        Stage::Running(running, _) if hand_over => running.stop().await,
        Stage::Running(running, _) => running.stop_with_all().await,
        Stage::Unbound | Stage::Bound(_) => Ok(()),
    };
    let stopped = stopped.map_err(StartError::Open);
    if let Some(id) = request {
        reply(id, stopped.as_ref().map_or_else(StartError::to_response, |()| FromChild::Stopped))?;
    }
    Ok(stopped?)
}

/// The running broker, or `None` until it has started.
type Running = Arc<Mutex<Option<CommandTarget>>>;

/// Reads the parent's commands, and kills this process when the parent exits.
fn read_commands(requests: &mpsc::UnboundedSender<ProcessLine<ToChild>>, running: &Running) {
    let mut lines = io::stdin().lock().lines().map_while(Result::ok);
    let mut next_request = || {
        loop {
            let line = lines.next()?;
            match serde_json::from_str::<ProcessLine<ToChild>>(&line) {
                Ok(request) => return Some(request),
                Err(error) => tracing::error!(%line, %error, "cannot read a command of the parent process"),
            }
        }
    };

    while let Some(request) = next_request() {
        match (&request.message, running.lock().clone()) {
            // The partitions stay locked until `Unlock`, so that the parent can capture all brokers at the same point
            // in time. Other commands are forwarded in the meantime.
            (ToChild::Lock, Some(target)) => {
                let (snapshot, unlock) = BrokerSnapshot::capture(target.broker.replicas(), || {
                    // If this fails, the parent has exited, and the next read hits EOF.
                    let _ = reply(request.id, FromChild::Did(BrokerReply::Done));
                    loop {
                        match next_request() {
                            Some(ProcessLine { id, message: ToChild::Unlock }) => break Some(id),
                            Some(other) => drop(requests.send(other)),
                            None => break None,
                        }
                    }
                });
                *target.captured_snapshot.lock() = Some(snapshot);
                let _ = unlock.map(|id| reply(id, FromChild::Did(BrokerReply::Done)));
            }
            // The broker has not started, or nothing is locked.
            (ToChild::Lock | ToChild::Unlock, _) => {
                let _ = reply(request.id, FromChild::Did(BrokerReply::Done));
            }
            _ => drop(requests.send(request)),
        }
    }

    super::child::kill_this_process();
}

fn reply(id: u64, message: FromChild) -> io::Result<()> {
    let mut line = serde_json::to_vec(&ProcessLine { id, message })?;
    line.push(b'\n');
    let mut out = io::stdout().lock();
    out.write_all(&line)?;
    out.flush()
}

/// A future that resolves to the reason for a broker's unexpected exit.
type UnexpectedExit = Pin<Box<dyn Future<Output = Option<String>> + Send>>;

/// Waits until the broker exits unexpectedly, and returns the reason. Never completes after a clean stop.
async fn wait_for_unexpected_exit(death: &mut Option<UnexpectedExit>) -> String {
    if let Some(death) = death
        && let Some(reason) = death.await
    {
        return reason;
    }
    std::future::pending().await
}

enum Stage {
    Unbound,
    Bound(Box<BoundBroker>),
    Running(RunningBroker, CommandTarget),
}

struct Controlled {
    network: Arc<Network>,
    settings: BrokerSettings,
    disk: DiskFaults,
    stage: Stage,
    unexpected_exit: Option<UnexpectedExit>,
    /// Shared with the stdin reader thread, which handles `Lock` and `Unlock` itself.
    target: Running,
}

impl Controlled {
    async fn execute(&mut self, request: ProcessLine<ToChild>) -> Result<(), ControlError> {
        let result = match request.message {
            ToChild::Bind { properties, durable, cluster_id, disk, has_metrics, http, is_owner_only } => {
                self.settings.properties = properties;
                self.settings.durable = durable;
                self.settings.cluster_id = cluster_id;
                self.settings.has_metrics = has_metrics;
                self.settings.http_address = http;
                self.settings.is_owner_only = is_owner_only;
                self.settings.disk_faults = Some(self.disk.clone());
                self.disk.set(disk);
                self.bind().await.map(|bound| FromChild::Bound(Box::new(bound)))
            }
            ToChild::Start(startup_info) => self.start(startup_info).await.map(FromChild::Started),
            ToChild::Do(command) => {
                return Ok(self.start_command(request.id, command)?);
            }
            // The stdin reader thread handles `Lock` and `Unlock`, and the main loop handles `Stop`.
            ToChild::Stop | ToChild::Lock | ToChild::Unlock => return Ok(()),
        };

        // Reply first, because returning an error ends this process.
        reply(request.id, result.as_ref().map_or_else(StartError::to_response, Clone::clone))?;
        result?;
        Ok(())
    }

    async fn bind(&mut self) -> Result<Bound, StartError> {
        // The transport needs this broker's node id, except in a single-broker cluster.
        let id = strandline_config::rules::node_id(&self.settings.values()?);
        let settings = self.settings.clone().with_transport(self.network.transport_for(id));
        let broker = BoundBroker::bind_with_retry(&settings).await?;
        let bound = broker.bound_addresses();
        self.stage = Stage::Bound(Box::new(broker));
        Ok(bound)
    }

    /// Starts the bound broker, and returns its bootstrap servers.
    async fn start(&mut self, startup_info: StartupInfo) -> Result<String, StartError> {
        let Stage::Bound(broker) = std::mem::replace(&mut self.stage, Stage::Unbound) else {
            return Err(StartError::Listeners("it has no open port, or is already running".to_owned()));
        };

        // Apply the injected network faults first, so that they affect the first connections.
        startup_info.ports.iter().for_each(|(port, id)| self.network.register_port(*port, *id));
        self.network.set(&startup_info.links);

        let running = broker.start(startup_info.voters()).await?;
        let bootstrap = running.bootstrap_servers();
        self.unexpected_exit = Some(Box::pin(running.wait_for_unexpected_exit()));

        let network = self.network.clone();
        let disk = self.disk.clone();
        let target =
            CommandTarget { broker: running.broker().clone(), network, disk, captured_snapshot: Arc::default() };
        *self.target.lock() = Some(target.clone());
        self.stage = Stage::Running(running, target);
        Ok(bootstrap)
    }

    /// Starts a command immediately. If it does not complete on the first poll, a background task sends the response.
    fn start_command(&self, id: u64, command: BrokerCommand) -> io::Result<()> {
        let Stage::Running(_, target) = &self.stage else {
            return reply(id, StartError::Listeners("it is not running yet".to_owned()).to_response());
        };

        let supervisor = target.broker.node().shutdown.supervisor().clone();
        let target = target.clone();
        let mut execution = Box::pin(async move { target.execute(command).await });
        if let Some(answer) = (&mut execution).now_or_never() {
            return reply(id, FromChild::Did(answer));
        }

        let replying = async move {
            // A failed write means that the parent has exited.
            let _ = reply(id, FromChild::Did(execution.await));
        };
        supervisor.spawn(&Handle::current(), replying.boxed());
        Ok(())
    }
}
