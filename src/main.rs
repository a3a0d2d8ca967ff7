//! The `strandline` binary: hands its arguments to [`strandline_cli`].

fn main() {
    std::process::exit(strandline_cli::run(std::env::args_os()));
}
