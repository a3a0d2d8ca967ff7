//! Runs the command in `strandline serve -- COMMAND`, passing it the broker's address and forwarding signals to it.

use std::ffi::{OsStr, OsString};
use std::io::ErrorKind;
use std::process::Command;

use strandline_cluster::RunningBroker;

use super::{Failure, os};

/// Runs a command to completion. If the broker dies first, the command is terminated.
///
/// # Errors
/// [`Failure::Code`] with the command's exit code unless that is 0. As in a shell, the code is 127 for a missing
/// program, 126 for one that cannot be run, and 128 plus the number of a signal that ended it.
pub(super) async fn run(program: &OsStr, arguments: &[OsString], broker: &RunningBroker) -> Result<(), Failure> {
    let mut command = Command::new(program);
    command.args(arguments).env("KAFKA_BOOTSTRAP_SERVERS", broker.bootstrap_servers());
    // Tells the pytest plugin that `KAFKA_BOOTSTRAP_SERVERS` points to a broker started for this run.
    command.env("STRANDLINE_SERVED", broker.bootstrap_servers());
    command.envs(broker.schema_registry_url().map(|url| ("SCHEMA_REGISTRY_URL", url)));

    let mut signals = os::Forwarded::listen()?;
    let mut child = command.spawn().map_err(|error| {
        eprintln!("strandline: cannot run {}: {error}", program.display());
        Failure::Code(if error.kind() == ErrorKind::NotFound { 127 } else { 126 })
    })?;

    let pid = child.id();
    let mut ended = tokio::task::spawn_blocking(move || child.wait());
    let status = tokio::select! {
        status = &mut ended => status??,
        never = signals.pass_on(pid) => match never {},
        Some(reason) = broker.wait_for_unexpected_exit() => {
            os::terminate(pid);
            ended.await??;
            return Err(format!("the broker has exited: {reason}").into());
        }
    };
    if status.success() { Ok(()) } else { Err(Failure::Code(os::exit_code(status))) }
}
