//! `strandline completions`: prints a shell completion script.

use clap::Args;
use clap_complete::Shell;

use super::Failure;
use super::output::Output;

#[derive(Debug, Args)]
#[command(after_help = "Example: source <(strandline completions bash)")]
pub(super) struct Completions {
    /// Shell to generate the script for
    shell: Shell,
}

impl Completions {
    pub(super) fn run(self) -> Result<(), Failure> {
        // Generate into a buffer, because the generator panics on a write error such as a closed pipe.
        let mut script = Vec::new();
        clap_complete::generate(self.shell, &mut super::aliases::command(), "strandline", &mut script);
        let mut output = Output::stdout();
        output.bytes(&script)?;
        output.flush()
    }
}
