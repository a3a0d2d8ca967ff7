//! Runs a profile's `credential_process`. Its standard output is secret, and never appears in an error.

use std::io::{self, Read};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::time::Duration;

use serde_json::Value;

use super::refresh::LoadedCredentials;

/// How long the process may run. It may have to wait for an interactive login.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long to wait for the error message after the process has exited. A child process may keep the pipe open.
const STDERR_TIMEOUT: Duration = Duration::from_secs(1);
const MAX_OUTPUT_BYTES: u64 = 1 << 20;

/// Runs a command line without a shell, and returns the credentials that it prints.
pub(super) fn run(command_line: &str) -> Result<LoadedCredentials, String> {
    let words = split_command_line(command_line, !cfg!(windows)).ok_or("credential_process has an unclosed quote")?;
    let (program, arguments) = words.split_first().ok_or("credential_process is empty")?;
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let output = command.spawn().and_then(wait_for_output).map_err(|error| error.to_string());
    let loaded = output.and_then(|output| parse(&output));
    loaded.map_err(|reason| format!("credential_process {program:?} failed: {reason}"))
}

/// Waits for a process and returns its standard output. Kills the process if its output does not end in time.
fn wait_for_output(mut child: Child) -> io::Result<Vec<u8>> {
    // Read both pipes concurrently, so that the process cannot block on a full one.
    let stdout = read_in_background(child.stdout.take())?;
    let stderr = read_in_background(child.stderr.take())?;
    let Ok(output) = stdout.recv_timeout(TIMEOUT) else {
        child.kill()?;
        child.wait()?;
        return Err(io::Error::other(format!("it did not finish within {} s", TIMEOUT.as_secs())));
    };

    let status = child.wait()?;
    if status.success() {
        return output;
    }
    let message = stderr.recv_timeout(STDERR_TIMEOUT).unwrap_or(Ok(Vec::new()))?;
    Err(io::Error::other(format!("{} ({status})", String::from_utf8_lossy(&message).trim())))
}

fn read_in_background(pipe: Option<impl Read + Send + 'static>) -> io::Result<Receiver<io::Result<Vec<u8>>>> {
    let pipe = pipe.ok_or(io::ErrorKind::BrokenPipe)?;
    let (sender, receiver) = mpsc::channel();
    std::thread::Builder::new().name("credential-process".to_owned()).spawn(move || {
        let mut bytes = Vec::new();
        let read = pipe.take(MAX_OUTPUT_BYTES).read_to_end(&mut bytes);
        // The receiver is gone after a timeout.
        let _ = sender.send(read.map(|_| bytes));
    })?;
    Ok(receiver)
}

/// Splits a command line into words; `None` if a quote is not closed. On Windows, only double quotes are special.
fn split_command_line(command_line: &str, is_posix: bool) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut quote = None;
    let mut characters = command_line.chars().peekable();
    while let Some(character) = characters.next() {
        if quote.is_none() && character.is_whitespace() {
            words.extend(word.take());
            continue;
        }

        let word = word.get_or_insert_default();
        match (quote, character) {
            (Some(open), _) if open == character => quote = None,
            (None, '"') => quote = Some(character),
            (None, '\'') if is_posix => quote = Some(character),
            (None, '\\') if is_posix => word.extend(characters.next()),
            (Some('"'), '\\') if is_posix => {
                word.push(characters.next_if(|next| matches!(next, '"' | '\\')).unwrap_or(character));
            }
            _ => word.push(character),
        }
    }

    words.extend(word);
    quote.is_none().then_some(words)
}

fn parse(output: &[u8]) -> Result<LoadedCredentials, String> {
    let document: Value = serde_json::from_slice(output).map_err(|_| "its output is not JSON")?;
    if document["Version"] != 1 {
        return Err("its output must contain \"Version\": 1".to_owned());
    }
    LoadedCredentials::from_json(&document, "SessionToken")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_line_is_split_without_shell_expansion() {
        let words = split_command_line(r#""/my tools/login"  a\ b '$HOME;' "" "x\"y""#, true).unwrap();
        assert_eq!(words, ["/my tools/login", "a b", "$HOME;", "", "x\"y"]);
        assert_eq!(
            split_command_line(r#""C:\My Tools\login" C:\it's"#, false).unwrap(),
            [r"C:\My Tools\login", r"C:\it's"]
        );
        assert_eq!(split_command_line("login 'open", true), None);
    }

    #[test]
    fn invalid_output_is_reported_without_quoting_it() {
        for (output, expected) in [
            ("secret", "its output is not JSON"),
            (r#"["secret"]"#, "its output must contain \"Version\": 1"),
            (r#"{"Version": 1, "SecretAccessKey": "secret"}"#, "its output is missing AccessKeyId"),
        ] {
            assert_eq!(parse(output.as_bytes()).err().unwrap(), expected);
        }
    }
}
