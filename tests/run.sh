#!/usr/bin/env bash
# Runs a test suite: `tests/run.sh SUITE [ARGUMENTS]`. Use it through the Makefile, which installs the dependencies and
# sets the variables. "Test tiers" in docs/development/development.md explains which tests each suite selects.
set -euo pipefail
cd "$(dirname "$0")/.."
# The tests must not inherit these names. For example, deltalake reads TIMEOUT as a storage option.
export -n VENV BIN LOCKED FAST_RUSTC JOBS TIMEOUT BUDGET RUST_BUDGET

RUST_LOG_FILE=$CARGO_TARGET_DIR/test-rust.log
INTEGRATION_LOG_FILE=$CARGO_TARGET_DIR/test-rust-integration.log
PYTHON_LOG_FILE=$CARGO_TARGET_DIR/test-python.log
PANIC_LOG_FILE=$CARGO_TARGET_DIR/test-rust-panics.log

# The Rust test modules that are too slow for `make test`: simulations, models and exhaustive searches. The crate
# `strandline-simulation` is omitted too.
SIMULATION_MODULES=(
  election::model_check::
  tests::capacities::
  tests::chance::
  tests::crash::
  tests::mistakes::
  tests::model::
  tests::power_loss::
  tests::property::
  tests::simulation::
  tests::slow::
  tests::states::
  tests::storms::
)
# The selections of packages below all resolve the same features, so they share one build.
UNIT_TEST_CRATES=(--workspace --exclude strandline --exclude strandline-simulation)
# The extension module has no tests, but enables the features that the simulations are built with.
SIMULATION_CRATES=(-p strandline-simulation -p strandline-python)

# Python

# faulthandler kills a worker that hangs while holding the GIL, which pytest-timeout cannot interrupt.
pytest_serial() {
  STRANDLINE_BIN=${STRANDLINE_BIN-$PWD/$BIN/strandline} "$BIN/python" -m pytest --budget="$BUDGET" \
    --timeout "$TIMEOUT" -o faulthandler_timeout=$((TIMEOUT + 30)) -o faulthandler_exit_on_timeout=true "$@"
}

# Runs the tests that match a marker expression in JOBS workers. Further arguments go to pytest.
pytest_parallel() {
  pytest_serial --numprocesses "$JOBS" --dist loadfile -m "$@"
}

# Only the listed files are collected, because collecting all files would take each worker 15 s.
python_fast() {
  local files
  files=$(sed -n 's/^\(tests[^:]*\)::.*/\1/p' tests/fast.txt | sort -u)
  pytest_parallel 'fast and not peer and not long' $files "$@"
}

python_remainder() {
  pytest_parallel 'not fast and not peer and not long' "$@"
}

python_all() {
  pytest_parallel 'not peer and not long' "$@"
}

python_peers() {
  pytest_parallel 'peer and not long' "$@"
}

python_soak() {
  local status=0
  pytest_parallel '(long or soak) and not alone' || status=1
  pytest_serial -m alone || status=1
  return $status
}

# Runs the capture and sink tests against each of the given PostgreSQL versions.
postgres() {
  local version
  for version in "$@"; do
    packaging/install.sh postgres "$version"
    PG_BIN=$PWD/$VENV/.postgres-$version/bin pytest_parallel 'peer and not alone' tests/peers/postgres
  done
}

# PYTHON_GIL=0 keeps other libraries from enabling the GIL. Tests that need polars or DuckDB are skipped, even in CI.
# Python warns about every fork of a process with threads, which several tests do on purpose. With context-aware
# warnings, `pytest.warns` would miss those from background threads.
free_threaded() {
  local bin=$1
  export CI='' PYTHON_GIL=0 PYTHON_CONTEXT_AWARE_WARNINGS=0 PYTHONPATH=tests
  export PYTHONWARNINGS='ignore:This process:DeprecationWarning' STRANDLINE_BIN=$PWD/$bin/strandline

  BIN=$bin python_all -p support.free_threaded tests/python/clients tests/python/scans \
    tests/python/testing/test_pytest_plugin.py tests/python/testing/test_named_topics.py
}

# Rust

cargo_test() {
  cargo test $LOCKED --features test-util --no-fail-fast "$@"
}

# Compiles at the lowest priority, to use only the CPU time that the Python tests leave idle.
rust_fast() {
  env $FAST_RUSTC nice -n 19 cargo test $LOCKED --features test-util "${UNIT_TEST_CRATES[@]}" --no-run || return 1
  unit_tests
}

rust_remainder() {
  beside_integration_tests simulations "$@"
}

rust_all() {
  beside_integration_tests unit_tests_and_simulations "$@"
}

unit_tests() {
  cargo_test "${UNIT_TEST_CRATES[@]}" -- "${SIMULATION_MODULES[@]/#/--skip=}"
}

simulations() {
  local status=0
  cargo_test "${UNIT_TEST_CRATES[@]}" --tests -- "${SIMULATION_MODULES[@]}" || status=1
  cargo_test "${SIMULATION_CRATES[@]}" || status=1
  return $status
}

unit_tests_and_simulations() {
  cargo_test --workspace --exclude strandline
}

# Runs a function while the integration tests, which mostly wait, run in the background. Further arguments go to the
# integration tests. Their output is printed last to avoid interleaving. The trap lets Ctrl-C stop the background job.
beside_integration_tests() {
  local foreground=$1 status=0
  shift

  (trap - INT; cargo_test --workspace --test '*' -- "$@") >"$INTEGRATION_LOG_FILE" 2>&1 &
  "$foreground" || status=1
  wait $! || status=1

  cat "$INTEGRATION_LOG_FILE"
  return $status
}

# Runs `rust_TIER`, and fails if a background task panicked. The seed is fixed, so that failures are reproducible.
rust() {
  local tier=$1 status=0
  shift
  export RUST_TEST_THREADS=${RUST_TEST_THREADS:-3} PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}
  export STRANDLINE_PANIC_LOG=$PANIC_LOG_FILE

  : >"$PANIC_LOG_FILE"
  "rust_$tier" "$@" || status=1
  if grep . "$PANIC_LOG_FILE"; then status=1; fi
  return $status
}

# Both languages

# Runs a tier's Rust tests with 30% of the seeds. Two threads are enough beside the Python tests of `make test`, and the
# Python tests of the longer tiers leave time for only one.
rust_beside_python() {
  local tier=$1
  export STRANDLINE_TIMES=0.3
  if [ "$tier" = fast ]; then
    RUST_TEST_THREADS=2 rust fast
  else
    RUST_TEST_THREADS=1 rust "$tier" --skip=a_thousand_brokers_on_disk
  fi
}

list_rust_failures() {
  sed '/ ok$/d' "$RUST_LOG_FILE"
  sed -n '/ FAILED$/p' "$RUST_LOG_FILE"
}

list_rust_binaries_over_budget() {
  awk -v budget="$RUST_BUDGET" '
    /^ *Running / { binary = $0; sub(/^ *Running /, "", binary) }
    /^test result:/ && $NF + 0 > budget { print "Rust test binary over the budget of " budget " s: " $NF "  " binary }
  ' "$RUST_LOG_FILE"
}

# A failing Python test can print the summary of a nested pytest run, so only the last summary counts.
count_passed_python_tests() {
  awk 'match($0, /[0-9]+ passed/) { count = substr($0, RSTART, RLENGTH) } END { print count + 0 }' "$PYTHON_LOG_FILE"
}

count_passed_rust_tests() {
  awk '/^test result:/ { count += $4 } END { print count + 0 }' "$RUST_LOG_FILE"
}

# Runs the tier `fast`, `remainder` or `all`. The Python tests often wait, so the Rust tests run concurrently and report
# last. Resetting the trap lets Ctrl-C stop the background job.
tier() {
  local tier=$1 color=no failures=''
  if [ -t 1 ]; then color=yes; fi
  trap 'echo "The tests were interrupted."; exit 130' INT

  (trap - INT; rust_beside_python "$tier") >"$RUST_LOG_FILE" 2>&1 &
  local rust_job=$!
  "python_$tier" --color=$color | tee -i "$PYTHON_LOG_FILE" || failures+=' The Python tests FAILED.'

  echo "Waiting for the Rust tests (log: $RUST_LOG_FILE)"
  if ! wait $rust_job; then
    failures+=' The Rust tests FAILED.'
    list_rust_failures
  fi
  list_rust_binaries_over_budget

  local python_count rust_count
  python_count=$(count_passed_python_tests)
  rust_count=$(count_passed_rust_tests)
  echo "$((python_count + rust_count)) tests passed ($python_count Python, $rust_count Rust)" \
    "in $((SECONDS / 60)) min $((SECONDS % 60)) s.$failures"
  if [ "$tier" = fast ]; then
    echo 'These are the unit tests and the main path of each feature. `make test-all` adds the longer tests.'
  fi
  [ -z "$failures" ]
}

# A failed step does not stop the remaining steps. The arguments are further make targets.
soak() {
  local status=0
  echo "soak: to repeat these seeds, run make soak TIMES=$STRANDLINE_TIMES STRANDLINE_FIRST_SEED=$STRANDLINE_FIRST_SEED"

  packaging/install.sh kubernetes || status=1
  python_soak || status=1
  PROPTEST_CASES=$((128 * STRANDLINE_TIMES)) PROPTEST_RNG_SEED=$STRANDLINE_FIRST_SEED \
    make --no-print-directory test-rust || status=1
  make --no-print-directory --keep-going "$@" || status=1
  return $status
}

mkdir -p "$CARGO_TARGET_DIR"
"$@"
