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
    container:
      image: rust:1.100-bookworm
      # The fault tests create network and mount namespaces, which Docker allows only in a privileged container. The
      # process tests need an init process that reaps orphans, and Chromium needs more than 64 MB of shared memory.
      options: --privileged --init --shm-size 2g
      # The page cache tests need temporary files on a disk file system rather than on overlayfs.
      volumes: [/tmp]
    # Twice the slowest run observed on two cores with an empty cache.
    timeout-minutes: 130
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends maven
      - run: rustup component add clippy rustfmt
      # The rolling upgrade test builds the last release from the Git history.
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/setup-python@v6
        with:
          python-version-file: .python-version
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - uses: mamba-org/setup-micromamba@v3
      - uses: actions/cache@v6
        with:
          path: ~/.cache/strandline
          key: dependencies-${{ hashFiles('Cargo.lock') }}
          restore-keys: dependencies-
      - run: .ci/run

  latest-python:
    runs-on: ubuntu-24.04
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --shm-size 2g
      volumes: [/tmp]
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v6
        with:
          python-version: "3.15"
      - run: make test-latest-python

  windows:
    runs-on: ubuntu-24.04
    container: rust:1.100-bookworm
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
      - run: make windows
