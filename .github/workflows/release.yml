# A tag such as v1.2.3 builds and tries everything, and then publishes it. See docs/releases.md.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: "1.95"

jobs:
  sdist:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v4
      - name: The tag has the version of Cargo.toml
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - uses: mamba-org/setup-micromamba@v2
      - run: rustup toolchain install --profile minimal "$RUSTUP_TOOLCHAIN"
      - run: make licenses advisories sdist
      - uses: actions/upload-artifact@v4
        with:
          name: python-sdist
          path: dist/*.tar.gz

  native:
    strategy:
      matrix:
        os: [ubuntu-22.04, ubuntu-22.04-arm, macos-15]
    runs-on: ${{ matrix.os }}
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      - run: rustup toolchain install --profile minimal "$RUSTUP_TOOLCHAIN"
      - run: make wheel binary
      - uses: actions/upload-artifact@v4
        with:
          name: python-${{ matrix.os }}
          path: dist/*.whl
      - uses: actions/upload-artifact@v4
        with:
          name: binary-${{ matrix.os }}
          path: dist/*.tar.gz

  windows:
    runs-on: windows-2025
    defaults:
      run:
        shell: bash
    steps:
      - run: git config --global core.autocrlf false
      - uses: actions/checkout@v4
      - uses: actions/setup-python@v5
        with:
          python-version: "3.11"
      - run: choco install make --yes --no-progress
      - run: rustup toolchain install --profile minimal "$RUSTUP_TOOLCHAIN"
      - run: make wheel binary
      - uses: actions/upload-artifact@v4
        with:
          name: python-windows
          path: dist/*.whl
      - uses: actions/upload-artifact@v4
        with:
          name: binary-windows
          path: dist/*.tar.gz

  musl:
    strategy:
      matrix:
        os: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.os }}
    steps:
      - uses: actions/checkout@v4
      # Not as the job's container, because actions do not run in Alpine on ARM64.
      - run: >-
          docker run --rm --volume "$PWD:/source" --workdir /source "rust:$RUSTUP_TOOLCHAIN-alpine"
          sh -c 'apk add bash build-base patchelf python3 && make wheel'
      - uses: actions/upload-artifact@v4
        with:
          name: python-musl-${{ matrix.os }}
          path: dist/*.whl

  publish:
    needs: [sdist, native, windows, musl]
    runs-on: ubuntu-24.04
    environment: pypi
    permissions:
      contents: write
      id-token: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          pattern: python-*
          merge-multiple: true
          path: dist
      - uses: actions/download-artifact@v4
        with:
          pattern: binary-*
          merge-multiple: true
          path: binaries
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          # So that the job can be run again if its last step has failed.
          skip-existing: true
      - run: gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --generate-notes binaries/*
        env:
          GH_TOKEN: ${{ github.token }}
