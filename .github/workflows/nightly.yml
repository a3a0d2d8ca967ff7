name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  run:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    # See ci.yml for the container's options.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --shm-size 2g
      volumes: [/tmp]
    # The maximum for a GitHub-hosted runner.
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: soak
            command: make setup soak
          - name: fuzzers
            command: make fuzz FUZZ_SECONDS=300
          - name: optimized wheel
            command: make test-python WHEEL=pip && .venv/bin/python tests/bench/instructions.py
          - name: oldest libraries
            command: make test-oldest
          - name: newest libraries
            command: make lock && git --no-pager diff packaging/constraints && make test-python
          # Ray and PyIceberg have no build for Python 3.15, so this job runs only a smoke test on each version.
          - name: every supported Python
            command: make wheel PROFILE=pip && tests/wheels/try_pythons.sh dist/*.whl
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends valgrind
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
      - run: ${{ matrix.command }}
