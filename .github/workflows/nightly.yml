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
      image: rust:1.95-bookworm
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
          - name: newest Python
            command: >-
              micromamba create -q -y -p "$PWD/.peers/python" -c conda-forge python=3.14 &&
              make test-python PYTHON=.peers/python/bin/python
          # The pinned test tools require Python 3.11, so this job runs only a smoke test on each version.
          - name: every supported Python
            command: make wheel PROFILE=pip && tests/wheels/try_pythons.sh dist/*.whl
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends python3-venv valgrind
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: mamba-org/setup-micromamba@v3
      - run: ${{ matrix.command }}
