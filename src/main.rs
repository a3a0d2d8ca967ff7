//! The `strandline` binary, which passes its arguments to [`strandline_cli`].

fn main() {
    std::process::exit(strandline_cli::run(std::env::args_os()));
}
