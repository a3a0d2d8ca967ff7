#!/usr/bin/env bash
# Checks the tools that a build needs, and prints a one-line fix for each missing or outdated tool.
set -uo pipefail
cd "${0%/*}/.." || exit

status=0
fail() {
  echo "error: $1" >&2
  status=1
}

# Succeeds if the first version is older than the second. Only the major and minor numbers count.
is_older() {
  local major minor required_major required_minor
  IFS=. read -r major minor _ <<<"$1"
  IFS=. read -r required_major required_minor _ <<<"$2"
  ((major < required_major || (major == required_major && minor < required_minor)))
}

check_rust() {
  local required version
  required=$(sed -n 's/^rust-version = "\(.*\)"/\1/p' Cargo.toml)
  if ! command -v cargo >/dev/null || ! read -r _ version _ < <(rustc --version 2>/dev/null); then
    fail "Rust not found: install Rust $required or later from https://rustup.rs, then open a new shell"
  elif is_older "$version" "$required"; then
    fail "Rust $version is too old ($required or later is required): run 'rustup update stable && rustup default stable'"
  fi
}

check_python() {
  local required=3.14 python=${PYTHON:-python3} version
  local fix="install Python $required or later, and select it with 'make PYTHON=python$required TARGET'"
  # An existing virtual environment has its own interpreter.
  [ ! -x .venv/bin/pip ] || return 0
  if ! read -r _ version _ < <("$python" --version 2>&1) || [[ $version != [0-9]*.* ]]; then
    fail "$python not found: $fix"
  elif is_older "$version" $required; then
    fail "Python $version is too old: $fix"
  elif ! "$python" -c 'import ensurepip, venv' 2>/dev/null; then
    fail "$python cannot create virtual environments: on Debian or Ubuntu, run 'sudo apt-get install python3-venv'"
  fi
}

check_c_compiler() {
  # On Windows, cargo locates Visual Studio's compiler.
  [ "${OS:-}" != Windows_NT ] || return 0
  if ! ${CC:-cc} -std=c11 -fsyntax-only -x c - <<<'#include <stdio.h>' 2>/dev/null; then
    fail "no working C11 compiler (${CC:-cc}): run 'sudo apt-get install build-essential', or 'xcode-select --install' on macOS"
  fi
}

check_rust
check_python
check_c_compiler
exit $status
