#!/usr/bin/env bash
# Runs a command that compiles for another system: `with_rust_for.sh TARGET COMMAND...`.
#
# If the installed Rust lacks the target's standard library, rustup adds it first.
set -euo pipefail
target=$1
shift
if [ ! -d "$(rustc --print sysroot)/lib/rustlib/$target/lib" ]; then
  rustup target add "$target"
fi
exec "$@"
