//! Parses the command line, accepting the spellings that users know from other tools.
//!
//! `ls` is an alias for every `list` subcommand, and on its own for `topics list`. A positional topic or group can also be
//! passed as `--topic` or `--group`, as in Kafka's tools.

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Command, CommandFactory, Error, FromArgMatches};

use super::Cli;

/// The command, the option, and the ids of the positional arguments that the option can replace.
const NAMED_POSITIONALS: [(&str, &str, &[&str]); 4] = [
    ("topics", "topic", &["name", "names"]),
    ("scan", "topic", &["topic"]),
    ("load", "topic", &["topic"]),
    ("groups", "group", &["group", "groups"]),
];

/// Options that users commonly guess, as `(subcommand, guessed options, hint)`.
const HINTS: [(&str, &[&str], &str); 2] = [
    ("consume", &["-n", "--limit"], "to stop after N records, use '--count N'"),
    (
        "produce",
        &["--file", "-f"],
        "to send a file's rows, use 'strandline load TOPIC FILE'; to send its lines, redirect stdin with '< FILE'",
    ),
];

/// Returns the definition of the command line.
pub(super) fn command() -> Command {
    with_ls(Cli::command())
}

/// Parses the command line. `ls` is short for `topics ls`, and the positional arguments in `NAMED_POSITIONALS` may also
/// be passed as options.
pub(super) fn parse(mut args: Vec<OsString>) -> Result<Cli, Error> {
    if args.get(1).is_some_and(|name| name == "ls") {
        args.insert(1, "topics".into());
    }

    let mut parsed = command().try_get_matches_from(&args);
    // The command does not declare these options. If one caused the error, declare it and parse again.
    for (name, option, ids) in NAMED_POSITIONALS {
        let is_option_used = parsed.as_ref().is_err_and(|error| unknown_option(error) == Some(option));
        if is_option_used && args.get(1).is_some_and(|given| given == name) {
            let named = command().mut_subcommand(name, |subcommand| with_option(subcommand, option, ids));
            parsed = named.try_get_matches_from(&args);
        }
    }

    Cli::from_arg_matches_mut(&mut parsed.map_err(|error| with_hint(without_escape_tip(error), &args))?)
}

fn with_ls(command: Command) -> Command {
    if command.get_name() == "list" { command.visible_alias("ls") } else { command.mut_subcommands(with_ls) }
}

/// Turns the positional arguments with these ids into `--option`, in a command and its subcommands.
fn with_option(command: Command, option: &'static str, ids: &[&str]) -> Command {
    let command = command.mut_args(|arg| {
        if arg.is_positional() && ids.contains(&arg.get_id().as_str()) { arg.long(option).num_args(1) } else { arg }
    });
    command.mut_subcommands(|subcommand| with_option(subcommand, option, ids))
}

/// Returns the name of the long option that was not recognized.
fn unknown_option(error: &Error) -> Option<&str> {
    match (error.kind(), error.get(ContextKind::InvalidArg)) {
        (ErrorKind::UnknownArgument, Some(ContextValue::String(argument))) => argument.strip_prefix("--"),
        _ => None,
    }
}

/// Removes clap's tip to put an unknown option after `--`, where it would become a topic name or the command that `serve` runs.
fn without_escape_tip(mut error: Error) -> Error {
    if unknown_option(&error).is_some() {
        error.remove(ContextKind::Suggested);
    }
    error
}

/// Replaces clap's spelling suggestion for an option in [`HINTS`].
fn with_hint(mut error: Error, args: &[OsString]) -> Error {
    let (ErrorKind::UnknownArgument, Some(ContextValue::String(option))) =
        (error.kind(), error.get(ContextKind::InvalidArg))
    else {
        return error;
    };

    let is_subcommand = |name: &str| args.get(1).is_some_and(|given| given == name);
    let found = HINTS.into_iter().find(|(name, guesses, _)| is_subcommand(name) && guesses.contains(&option.as_str()));
    if let Some((_, _, hint)) = found {
        error.remove(ContextKind::SuggestedArg);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![hint.into()]));
    }
    error
}
