name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    # `make setup` installs Debian's packages, and needs root.
    container: rust:1.95-bookworm
    timeout-minutes: 60
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends python3-venv openjdk-17-jdk-headless maven
      - run: rustup component add clippy rustfmt
      # The rolling upgrade test builds the last release from the Git history.
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v3
      - uses: actions/cache@v6
        with:
          path: ~/.cache/strandline
          key: dependencies-${{ hashFiles('Cargo.lock') }}
          restore-keys: dependencies-
      - run: .ci/run

  windows:
    runs-on: ubuntu-24.04
    container: rust:1.95-bookworm
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v7
      - run: make windows
