//! `strandline users`: lists SCRAM users, sets their passwords, and deletes them.

use std::io::{BufRead, IsTerminal, Write};
use std::num::NonZeroU32;

use clap::{Args, Subcommand};
use serde_json::json;
use strandline_admin::Admin;
use strandline_config::ConfigScope;
use strandline_security::Secret;
use strandline_security::sasl::SaslMechanism;
use tokio::runtime::Builder;

use super::connect::{self, Connect};
use super::output::Output;
use super::table::Table;
use super::topics::report_results;
use super::{Failure, os};

#[derive(Debug, Args)]
#[command(after_help = "Example: strandline users set alice --command-config admin.properties\n         \
                        strandline users list --command-config admin.properties")]
pub(super) struct Users {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    connect: Connect,
    /// Print one JSON object per line
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List users and their SCRAM mechanisms
    List {
        /// Users to list [default: all]
        users: Vec<String>,
    },
    /// Create a user or change a password. Existing connections stay open
    Set {
        /// Username
        user: String,
        /// Password. Omit this option to read it from stdin, which keeps it out of the process list
        #[arg(long)]
        password: Option<Secret>,
        /// SCRAM-SHA-256 or SCRAM-SHA-512 (may be repeated) [default: both]
        #[arg(long = "mechanism", value_name = "MECHANISM", value_parser = mechanism)]
        mechanisms: Vec<SaslMechanism>,
        /// Number of hash iterations, from 4096 to 16384 [default: 4096]
        #[arg(long, value_name = "NUMBER")]
        iterations: Option<NonZeroU32>,
    },
    /// Delete users. Existing connections stay open
    Delete {
        /// Users to delete
        #[arg(required = true)]
        users: Vec<String>,
    },
}

fn mechanism(name: &str) -> Result<SaslMechanism, String> {
    let known = SaslMechanism::named(name)
        .filter(|found| matches!(found, SaslMechanism::ScramSha256 | SaslMechanism::ScramSha512));
    known.ok_or_else(|| "it must be SCRAM-SHA-256 or SCRAM-SHA-512".to_owned())
}

impl Users {
    pub(super) fn run(mut self) -> Result<(), Failure> {
        let values = self.connect.values(ConfigScope::Admin, &[])?;
        if let Action::Set { user, password: password @ None, .. } = &mut self.action {
            *password = Some(read_password(user)?);
        }
        connect::run_admin(&values, async |admin, _| self.act(admin).await)
    }

    async fn act(&self, admin: &Admin) -> Result<(), Failure> {
        match &self.action {
            Action::List { users } => {
                let mut table = Table::new(&["user", "mechanisms"]);
                let described = admin.describe_users(users).await?;
                let result = report_results(described, |user, mechanisms| {
                    let names: Vec<&str> = mechanisms.iter().map(|(mechanism, _)| mechanism.name()).collect();
                    table.row([json!(user), json!(names)]);
                });

                let mut output = Output::stdout();
                table.write_rows(&mut output, self.json)?;
                output.flush()?;
                result
            }
            Action::Set { user, password, mechanisms, iterations } => {
                let password = password.clone().unwrap_or_default();
                Ok(admin.set_password(user, &password, mechanisms, *iterations).await?)
            }
            Action::Delete { users } => report_results(admin.delete_users(users).await?, |_, ()| {}),
        }
    }
}

/// Waits for Ctrl-C, then restores terminal echo and exits the process.
fn end_on_interrupt(original_mode: &os::InputMode) -> std::io::Result<()> {
    let runtime = Builder::new_current_thread().enable_io().build()?;
    runtime.block_on(async {
        let mut interrupt = os::interrupts()?;
        interrupt.recv().await;
        std::io::Result::Ok(())
    })?;
    original_mode.set()?;
    std::process::exit(130)
}

/// Reads a password from stdin, with echo disabled if stdin is a terminal.
fn read_password(user: &str) -> Result<Secret, Failure> {
    let stdin = std::io::stdin();
    let terminal_mode = stdin.is_terminal().then(os::InputMode::current).transpose()?;
    if let Some(original_mode) = &terminal_mode {
        eprint!("Password of {user}: ");
        std::io::stderr().flush()?;
        let quiet = original_mode.without_echo();
        let original_mode = original_mode.clone();
        // Ctrl-C must restore the terminal mode, or echo would stay disabled after the exit.
        std::thread::spawn(move || end_on_interrupt(&original_mode));
        quiet.set()?;
    }

    let mut line = String::new();
    let read = stdin.lock().read_line(&mut line);
    if let Some(original_mode) = &terminal_mode {
        original_mode.set()?;
        eprintln!();
    }
    // A read error is returned only after echo is restored.
    read?;

    let password = line.trim_end_matches(['\r', '\n']);
    if password.is_empty() {
        Err(Failure::Message(format!("no password given for {user}: write it to stdin, or use --password")))
    } else {
        Ok(Secret::new(password))
    }
}
