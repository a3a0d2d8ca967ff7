# A tag such as v1.2.3 builds, tests and publishes every artifact. A manual run publishes nothing.
# See docs/development/releases.md.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: "1.100"

jobs:
  ci:
    uses: ./.github/workflows/ci.yml

  crates:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v7
      - uses: mamba-org/setup-micromamba@v3
      - run: rustup toolchain install --profile minimal "$RUSTUP_TOOLCHAIN"
      - run: make licenses advisories

  sdist:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v7
      - name: Check that the tag matches the version in Cargo.toml
        if: github.event_name == 'push'
        run: grep -qxF "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: rustup toolchain install --profile minimal "$RUSTUP_TOOLCHAIN"
      - run: python3 packaging/pypi_page.py
      - run: make sdist
      - uses: actions/upload-artifact@v7
        with:
          name: python-sdist
          path: dist/*.tar.gz

  native:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, ubuntu-24.04-arm, macos-15, macos-15-intel]
    runs-on: ${{ matrix.os }}
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v6
        with:
          python-version: "3.14"
      - run: rustup toolchain install --profile minimal "$RUSTUP_TOOLCHAIN"
      - run: python packaging/pypi_page.py
      - run: make wheel binary
      - uses: actions/setup-python@v6
        with:
          python-version: "3.x"
          check-latest: true
      - name: Test the wheel on the newest Python
        run: python tests/wheels/try_installed.py dist/*.whl
      - uses: actions/upload-artifact@v7
        with:
          name: python-${{ matrix.os }}
          path: dist/*.whl
      - uses: actions/upload-artifact@v7
        with:
          name: binary-${{ matrix.os }}
          path: dist/*.tar.gz

  free-threaded:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, ubuntu-24.04-arm, macos-15]
    runs-on: ${{ matrix.os }}
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v6
        with:
          python-version: "3.14t"
      - run: rustup toolchain install --profile minimal "$RUSTUP_TOOLCHAIN"
      - run: python packaging/pypi_page.py
      - run: make wheel
      - uses: actions/upload-artifact@v7
        with:
          name: python-free-threaded-${{ matrix.os }}
          path: dist/*.whl

  windows:
    runs-on: windows-2025
    defaults:
      run:
        shell: bash
    steps:
      - run: git config --global core.autocrlf false
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v6
        with:
          python-version: "3.14"
      - run: choco install make --yes --no-progress
      - run: rustup toolchain install --profile minimal "$RUSTUP_TOOLCHAIN"
      - run: python packaging/pypi_page.py
      - run: make wheel binary
      - uses: actions/setup-python@v6
        with:
          python-version: "3.x"
          check-latest: true
      - name: Test the wheel on the newest Python
        run: python tests/wheels/try_installed.py dist/*.whl
      - uses: actions/upload-artifact@v7
        with:
          name: python-windows
          path: dist/*.whl
      - uses: actions/upload-artifact@v7
        with:
          name: binary-windows
          path: dist/*.tar.gz

  musl:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.os }}
    steps:
      - uses: actions/checkout@v7
      - run: python3 packaging/pypi_page.py
      # Alpine cannot be the job container, because JavaScript actions do not run in Alpine on ARM64.
      - run: >-
          docker run --rm --volume "$PWD:/source" --workdir /source "rust:$RUSTUP_TOOLCHAIN-alpine"
          sh -c 'apk add bash build-base patchelf python3 && make wheel'
      - uses: actions/upload-artifact@v7
        with:
          name: python-musl-${{ matrix.os }}
          path: dist/*.whl

  image:
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v7
      - run: docker build -f packaging/Dockerfile -t strandline .
      - run: docker run --detach --name broker strandline
      - name: Wait for the health check, then produce and consume a record
        timeout-minutes: 5
        run: |
          until [ "$(docker inspect --format '{{.State.Health.Status}}' broker)" = healthy ]; do sleep 1; done
          echo UA | docker exec --interactive broker strandline produce flights
          docker exec broker strandline consume flights --offset beginning --count 1 | grep UA
      - run: docker logs broker
        if: failure()

  publish:
    if: github.event_name == 'push'
    needs: [ci, crates, sdist, native, free-threaded, windows, musl, image]
    runs-on: ubuntu-24.04
    environment: pypi
    permissions:
      contents: write
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          pattern: python-*
          merge-multiple: true
          path: dist
      - uses: actions/download-artifact@v8
        with:
          pattern: binary-*
          merge-multiple: true
          path: binaries
      - uses: pypa/gh-action-pypi-publish@release/v1
        with:
          # Allows rerunning the job if its last step fails.
          skip-existing: true
      - run: >-
          gh release create "$GITHUB_REF_NAME" --repo "$GITHUB_REPOSITORY" --generate-notes
          --prerelease=${{ contains(github.ref_name, '-') }} binaries/*
        env:
          GH_TOKEN: ${{ github.token }}
