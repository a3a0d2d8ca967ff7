#!/usr/bin/env bash
# Runs a command with a Rust that compiles for another system: `with_rust_for.sh TARGET COMMAND...`.
#
# This is the installed Rust if it has the target's standard library (`rustup target add TARGET`), otherwise one from
# conda-forge, which is kept in .peers/rust. For Windows, rustup adds the target, because conda-forge lacks that of MinGW.
set -euo pipefail
target=$1
shift
if [ -d "$(rustc --print sysroot)/lib/rustlib/$target/lib" ]; then
  :
elif [[ $target == *-windows-* ]]; then
  rustup target add "$target"
else
  rust=$PWD/.peers/rust
  if [ ! -d "$rust/lib/rustlib/$target/lib" ]; then
    if ! command -v micromamba >/dev/null; then
      echo "Rust cannot compile for $target here: run 'rustup target add $target', or install micromamba" >&2
      exit 1
    fi
    # A version for which conda-forge has the standard libraries of all targets.
    version=1.94.0
    micromamba create -q -y -p "$rust" -c conda-forge "rust=$version" \
      "rust-std-aarch64-apple-darwin=$version" "rust-std-aarch64-unknown-linux-gnu=$version" >/dev/null
  fi
  export PATH=$rust/bin:$PATH
fi
exec "$@"
