//! A common interface for running a broker in this process or in a subprocess.
//!
//! ```text
//!            bind            start
//!  stopped ------> bound --------------> running <---> paused
//!     ^                                    |   |
//!     +--- stop, kill ---------------------+   +--- failure ---> died (restarts like a stopped broker)
//! ```

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use parking_lot::Mutex;
use strandline_broker::Broker;
use strandline_common::ids::NodeId;
use strandline_common::supervisor::Supervisor;
use strandline_log::fs::faulty::{DiskFault, DiskFaults};
use strandline_log::fs::pinned::DIRECTORY_LOST;
use strandline_protocol::ErrorCode;
use tokio::runtime::Handle;
use tokio::sync::watch;

use super::child::{Child, Gone, Signal};
use super::network::Network;
use super::orders::{Bound, BrokerCommand, BrokerReply, CommandTarget, FromChild, StartupInfo, ToChild};
use super::running::{BoundBroker, RunningBroker, StartError};
use super::settings::BrokerSettings;

/// How long a subprocess may take to exit after a stop request, before it is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// The state of a broker.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BrokerState {
    /// The broker is running.
    Running,
    /// The broker is up, but neither sends nor receives.
    Paused,
    /// The broker was stopped or killed, or has not been started.
    Stopped,
    /// The broker exited unexpectedly.
    Died {
        /// The reason, as far as it is known.
        reason: String,
    },
}

impl fmt::Display for BrokerState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            BrokerState::Running => "running",
            BrokerState::Paused => "paused",
            BrokerState::Stopped => "stopped",
            BrokerState::Died { .. } => "died",
        })
    }
}

impl BrokerState {
    /// Returns whether the broker is running or paused.
    pub fn is_up(&self) -> bool {
        matches!(self, BrokerState::Running | BrokerState::Paused)
    }
}

/// Notified whenever the state of a broker has changed.
pub(super) type Changes = watch::Sender<()>;

/// What a stopping broker does with its partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StopMode {
    /// Other brokers first take over its partitions.
    HandOver,
    /// All brokers stop together, so none can take over.
    WithAll,
}

/// Manages the lifecycle of one broker.
#[derive(Debug)]
pub(super) enum Runner {
    /// The broker runs in this process.
    InProcess(Arc<InProcess>),
    /// The broker runs in a subprocess.
    Subprocess(Subprocess),
}

impl Runner {
    /// Creates the runner that `settings` calls for. `port` is the broker's id in `network`.
    pub(super) fn new(settings: &BrokerSettings, port: NodeId, network: &Arc<Network>, changes: &Changes) -> Runner {
        match settings.subprocess_command {
            None => Runner::InProcess(Arc::new(InProcess {
                network: network.clone(),
                network_id: port,
                disk: DiskFaults::default(),
                changes: changes.clone(),
                stage: Mutex::default(),
            })),
            Some(_) => Runner::Subprocess(Subprocess { changes: changes.clone(), child: Mutex::default() }),
        }
    }

    /// Creates a runner for another broker of the same cluster. `port` is that broker's id in the network.
    pub(super) fn sibling(&self, settings: &BrokerSettings, port: NodeId) -> Runner {
        match self {
            Runner::InProcess(in_process) => Runner::new(settings, port, &in_process.network, &in_process.changes),
            Runner::Subprocess(subprocess) => {
                Runner::Subprocess(Subprocess { changes: subprocess.changes.clone(), child: Mutex::default() })
            }
        }
    }

    /// Binds the broker's listeners, and replaces its disk faults with `disk`.
    pub(super) async fn bind(&self, settings: &BrokerSettings, disk: Vec<DiskFault>) -> Result<Bound, StartError> {
        match self {
            Runner::InProcess(in_process) => in_process.bind(settings, disk).await,
            Runner::Subprocess(subprocess) => subprocess.bind(settings, disk).await,
        }
    }

    /// Starts a bound broker, and returns its bootstrap address.
    pub(super) async fn start(&self, birth: &StartupInfo) -> Result<String, StartError> {
        match self {
            Runner::InProcess(in_process) => in_process.start(birth).await,
            Runner::Subprocess(subprocess) => subprocess.start(birth).await,
        }
    }

    /// Stops the broker.
    pub(super) async fn stop(&self, settings: &BrokerSettings, mode: StopMode) -> Result<(), String> {
        match self {
            Runner::InProcess(in_process) => in_process.stop(mode).await,
            Runner::Subprocess(subprocess) => subprocess.stop(settings, mode).await,
        }
    }

    /// Kills the broker, regardless of its state.
    pub(super) async fn kill(&self) {
        match self {
            Runner::InProcess(in_process) => in_process.kill().await,
            Runner::Subprocess(subprocess) => subprocess.kill().await,
        }
    }

    /// Pauses the broker, so that it neither sends nor receives.
    pub(super) fn pause(&self) {
        match self {
            Runner::InProcess(in_process) => in_process.network.pause(in_process.network_id),
            Runner::Subprocess(subprocess) => subprocess.pause(),
        }
    }

    /// Resumes a paused broker.
    pub(super) fn resume(&self) {
        match self {
            Runner::InProcess(in_process) => in_process.network.resume(in_process.network_id),
            Runner::Subprocess(subprocess) => subprocess.resume(),
        }
    }

    /// Returns the broker's state.
    pub(super) fn state(&self) -> BrokerState {
        match self {
            Runner::InProcess(in_process) => in_process.state(),
            Runner::Subprocess(subprocess) => subprocess.state(),
        }
    }

    /// Returns the cause if the broker has died, or is about to, because its data directory was moved, replaced or
    /// deleted.
    pub(super) fn directory_loss(&self) -> Option<String> {
        if let Runner::InProcess(in_process) = self
            && let Stage::Running(running) = &*in_process.stage.lock()
        {
            return running.check_data_dir().err().map(|loss| loss.to_string());
        }
        match self.state() {
            // For a subprocess, the log text is the only evidence of the cause.
            BrokerState::Died { reason } if reason.contains(DIRECTORY_LOST) => Some(reason),
            _ => None,
        }
    }

    /// Sends a command and waits for the response. Returns `None` if the broker is not running, or stops before it
    /// responds.
    pub(super) async fn call(&self, command: BrokerCommand) -> Option<BrokerReply> {
        match self {
            Runner::InProcess(in_process) => in_process.call(command).await,
            Runner::Subprocess(subprocess) => subprocess.call(command).await,
        }
    }

    /// Sends a command and discards the response. Does not wait for a paused subprocess, which executes the command
    /// when it resumes.
    pub(super) async fn send(&self, command: BrokerCommand) {
        match self {
            Runner::InProcess(in_process) => match command {
                // The network and disk faults exist even while the broker is stopped.
                BrokerCommand::Links(links) => in_process.network.set(&links),
                BrokerCommand::BreakDisk(fault) => in_process.disk.add(fault),
                BrokerCommand::HealDisk => in_process.disk.set(Vec::new()),
                command => {
                    in_process.call(command).await;
                }
            },
            Runner::Subprocess(subprocess) => subprocess.send(command).await,
        }
    }

    /// Locks or unlocks the logs of a broker subprocess. Returns whether the broker acknowledged the command.
    pub(super) async fn lock(&self, is_locked: bool) -> bool {
        let Runner::Subprocess(subprocess) = self else { return false };
        let Some(child) = subprocess.running_child() else { return false };
        let command = if is_locked { ToChild::Lock } else { ToChild::Unlock };
        matches!(child.call(command).await, Ok(FromChild::Did(_)))
    }

    /// Returns the broker, if it runs in this process.
    pub(super) fn broker(&self) -> Option<Arc<Broker>> {
        match self {
            Runner::InProcess(in_process) => in_process.target().map(|target| target.broker),
            Runner::Subprocess(_) => None,
        }
    }

    /// Returns the pid of the running subprocess, if any.
    pub(super) fn pid(&self) -> Option<i32> {
        match self {
            Runner::InProcess(_) => None,
            Runner::Subprocess(subprocess) => subprocess.running_child().map(|child| child.pid()),
        }
    }

    /// Returns the subprocess's exit code, or `None` if there is no subprocess or it is still running.
    pub(super) fn exit_code(&self) -> Option<i32> {
        match self {
            Runner::InProcess(_) => None,
            Runner::Subprocess(subprocess) => Some(subprocess.last_child()?.exit()?.code()),
        }
    }

    /// Returns the subprocess's last log lines. Empty for an in-process broker.
    pub(super) fn log(&self) -> Vec<String> {
        match self {
            Runner::InProcess(_) => Vec::new(),
            Runner::Subprocess(subprocess) => subprocess.last_child().map_or_else(Vec::new, |child| child.log()),
        }
    }
}

/// The lifecycle stage of an in-process broker.
#[derive(Debug, Default)]
enum Stage {
    #[default]
    Stopped,
    Bound(Box<BoundBroker>),
    Running(RunningBroker),
    Died(String),
}

/// Runs a broker in this process.
#[derive(Debug)]
pub(super) struct InProcess {
    network: Arc<Network>,
    /// The broker's id in `network`.
    network_id: NodeId,
    disk: DiskFaults,
    changes: Changes,
    stage: Mutex<Stage>,
}

impl InProcess {
    async fn bind(&self, settings: &BrokerSettings, disk: Vec<DiskFault>) -> Result<Bound, StartError> {
        let mut settings = settings.clone().with_transport(self.network.transport_for(self.network_id));
        settings.disk_faults = Some(self.disk.clone());
        self.disk.set(disk);
        let broker = BoundBroker::bind_with_retry(&settings).await?;
        let bound = broker.bound_addresses();
        *self.stage.lock() = Stage::Bound(Box::new(broker));
        Ok(bound)
    }

    /// Starts the bound broker, and returns its bootstrap servers. A background task records an unexpected exit.
    async fn start(self: &Arc<Self>, startup_info: &StartupInfo) -> Result<String, StartError> {
        let Stage::Bound(broker) = self.take() else {
            return Err(StartError::Listeners("it has no open port".to_owned()));
        };

        let running = broker.start(startup_info.voters()).await?;
        let bootstrap = running.bootstrap_servers();
        let died = running.wait_for_unexpected_exit();
        let in_process = Arc::downgrade(self);
        *self.stage.lock() = Stage::Running(running);

        let monitor = async move {
            if let (Some(reason), Some(in_process)) = (died.await, in_process.upgrade()) {
                in_process.mark_died(reason);
            }
        };
        Supervisor::default().spawn(&Handle::current(), monitor.boxed());
        Ok(bootstrap)
    }

    async fn stop(&self, mode: StopMode) -> Result<(), String> {
        let Stage::Running(running) = self.take() else { return Ok(()) };
        let stopped = if mode == StopMode::HandOver { running.stop().await } else { running.stop_with_all().await };
        stopped.map_err(|error| error.to_string())
    }

    async fn kill(&self) {
        if let Stage::Running(running) = self.take() {
            running.kill().await;
        }
        // Clear any pause, so that the broker does not restart paused.
        self.network.resume(self.network_id);
    }

    async fn call(&self, command: BrokerCommand) -> Option<BrokerReply> {
        Some(self.target()?.execute(command).await)
    }

    /// Records that the broker has died, and drops it. Dropping closes its connections, which is how the other brokers
    /// detect the failure.
    fn mark_died(&self, reason: String) {
        let mut stage = self.stage.lock();
        let dead_broker = match &*stage {
            // Do nothing if the broker has already been restarted.
            Stage::Running(running) if running.exit_reason().is_some() => {
                std::mem::replace(&mut *stage, Stage::Died(reason))
            }
            _ => return,
        };
        drop(stage);
        drop(dead_broker);
        self.changes.send_replace(());
    }

    fn take(&self) -> Stage {
        std::mem::take(&mut *self.stage.lock())
    }

    fn state(&self) -> BrokerState {
        match &*self.stage.lock() {
            Stage::Died(reason) => BrokerState::Died { reason: reason.clone() },
            Stage::Running(_) if self.network.is_paused(self.network_id) => BrokerState::Paused,
            Stage::Running(_) => BrokerState::Running,
            Stage::Stopped | Stage::Bound(_) => BrokerState::Stopped,
        }
    }

    fn target(&self) -> Option<CommandTarget> {
        match &*self.stage.lock() {
            Stage::Running(running) => Some(CommandTarget {
                broker: running.broker().clone(),
                network: self.network.clone(),
                disk: self.disk.clone(),
                captured_snapshot: Arc::default(),
            }),
            Stage::Stopped | Stage::Bound(_) | Stage::Died(_) => None,
        }
    }
}

/// A subprocess and its lifecycle flags.
#[derive(Debug, Clone)]
struct Process {
    child: Arc<Child>,
    /// Whether the broker finished starting.
    has_started: bool,
    /// Whether the process was deliberately stopped or killed. It is then kept only for its log and exit code.
    is_exit_expected: bool,
}

/// Runs a broker in a subprocess.
#[derive(Debug)]
pub(super) struct Subprocess {
    changes: Changes,
    child: Mutex<Option<Process>>,
}

impl Subprocess {
    async fn bind(&self, settings: &BrokerSettings, disk: Vec<DiskFault>) -> Result<Bound, StartError> {
        let changes = self.changes.clone();
        let command_line = settings.subprocess_command.as_deref().unwrap_or_default();
        let child = Child::start(command_line, move || changes.send_replace(())).await.map_err(StartError::Process)?;
        *self.child.lock() = Some(Process { child: child.clone(), has_started: false, is_exit_expected: false });

        let command = ToChild::Bind {
            properties: settings.properties.clone(),
            durable: settings.durable,
            cluster_id: settings.cluster_id.clone(),
            disk,
            has_metrics: settings.has_metrics,
            http: settings.http_address.clone(),
            is_owner_only: settings.is_owner_only,
        };
        match self.send_startup_command(&child, command).await? {
            FromChild::Bound(bound) => Ok(*bound),
            other => Err(unexpected_response(&other)),
        }
    }

    async fn start(&self, birth: &StartupInfo) -> Result<String, StartError> {
        let child = self.last_child().ok_or_else(|| StartError::Listeners("it has no open port".to_owned()))?;
        match self.send_startup_command(&child, ToChild::Start(birth.clone())).await? {
            FromChild::Started(bootstrap) => {
                if let Some(process) = &mut *self.child.lock() {
                    process.has_started = true;
                }
                Ok(bootstrap)
            }
            other => Err(unexpected_response(&other)),
        }
    }

    /// Sends a bind or start command. If the command fails, kills the subprocess and returns the error.
    async fn send_startup_command(&self, child: &Arc<Child>, command: ToChild) -> Result<FromChild, StartError> {
        let answer = child.call(command).await;
        if let Ok(FromChild::Failed { .. }) | Err(Gone) = answer {
            // The child normally exits after a failure. Kill it anyway, so that it cannot linger.
            child.signal(Signal::KILL);
            child.ended().await;
            self.expect_exit();
        }

        match answer {
            Ok(FromChild::Failed { code, errno, message }) => {
                Err(StartError::Reported { code: ErrorCode::from_code(code), errno, message })
            }
            Ok(answer) => Ok(answer),
            Err(Gone) => Err(StartError::Ended(child.exit_report())),
        }
    }

    async fn stop(&self, settings: &BrokerSettings, mode: StopMode) -> Result<(), String> {
        let Some(child) = self.running_child() else { return Ok(()) };

        let ending = async {
            // The child hands its partitions over on SIGTERM, which has no response. `Stop` skips the handover.
            let response = if mode == StopMode::HandOver {
                child.signal(Signal::TERM);
                Ok(FromChild::Stopped)
            } else {
                child.call(ToChild::Stop).await
            };
            (response, child.ended().await)
        };
        let ended = tokio::select! {
            ended = ending => Ok(ended),
            () = settings.socket_clock.sleep(STOP_TIMEOUT) => Err(format!("its process did not exit within {STOP_TIMEOUT:?}, and was killed")),
        };

        if ended.is_err() {
            child.signal(Signal::KILL);
            child.ended().await;
        }
        self.expect_exit();

        match ended? {
            (Ok(FromChild::Failed { message, .. }), _) => Err(message),
            (_, exit) if exit.code() == 0 => Ok(()),
            (_, _) => Err(child.exit_report()),
        }
    }

    async fn kill(&self) {
        if let Some(child) = self.running_child() {
            child.signal(Signal::KILL);
            child.ended().await;
        }
        self.expect_exit();
    }

    /// Marks the exit as deliberate, so that it is not reported as `Died`.
    fn expect_exit(&self) {
        if let Some(process) = &mut *self.child.lock() {
            process.is_exit_expected = true;
        }
    }

    fn pause(&self) {
        if let Some(child) = self.running_child() {
            child.pause();
        }
    }

    fn resume(&self) {
        if let Some(child) = self.running_child() {
            child.resume();
        }
    }

    /// Returns the most recent subprocess, which may have exited.
    fn last_child(&self) -> Option<Arc<Child>> {
        self.child.lock().as_ref().map(|process| process.child.clone())
    }

    /// Returns the subprocess if it is still running.
    fn running_child(&self) -> Option<Arc<Child>> {
        self.last_child().filter(|child| child.exit().is_none())
    }

    fn state(&self) -> BrokerState {
        let process = self.child.lock().clone();
        let Some(Process { child, has_started: true, is_exit_expected: false }) = process else {
            return BrokerState::Stopped;
        };
        match child.exit() {
            Some(_) => BrokerState::Died { reason: child.exit_report() },
            None if child.is_paused() => BrokerState::Paused,
            None => BrokerState::Running,
        }
    }

    /// Sends a command and waits for the response, unless the child is paused and therefore cannot respond.
    async fn send(&self, command: BrokerCommand) {
        let Some(child) = self.running_child() else { return };
        let mut changes = self.changes.subscribe();
        let mut request = std::pin::pin!(self.call(command));

        loop {
            if child.is_paused() {
                // Poll once, so that the command is queued for when the child resumes.
                let _ = request.as_mut().now_or_never();
                return;
            }
            tokio::select! {
                _ = &mut request => return,
                _ = changes.changed() => {}
            }
        }
    }

    async fn call(&self, command: BrokerCommand) -> Option<BrokerReply> {
        let process = self.child.lock().clone().filter(|process| process.has_started)?;
        match process.child.call(ToChild::Do(command)).await {
            Ok(FromChild::Did(answer)) => Some(answer),
            Ok(_) | Err(Gone) => None,
        }
    }
}

impl Drop for Subprocess {
    fn drop(&mut self) {
        if let Some(process) = self.child.get_mut() {
            process.child.signal(Signal::KILL);
        }
    }
}

fn unexpected_response(answer: &FromChild) -> StartError {
    StartError::Ended(format!("its process sent an unexpected answer: {answer:?}"))
}
