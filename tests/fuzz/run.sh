#!/usr/bin/env bash
# Builds the fuzz targets and runs each for FUZZ_SECONDS (default: 30), one target per core.
#
#   tests/fuzz/run.sh             run every target
#   tests/fuzz/run.sh record json run only these targets
#   tests/fuzz/run.sh record FILE run one target on one input, for example to reproduce a crash
#
# This uses stable Rust without cargo-fuzz: RUSTFLAGS enables LLVM's coverage pass, and the libfuzzer-sys crate provides
# libFuzzer (which requires a C++ compiler). A run starts from the seeds in corpus/ and the inputs that earlier runs saved
# in target/corpus/. Crashing inputs are written to artifacts/.
set -euo pipefail
cd "$(dirname "$0")"
seconds=${FUZZ_SECONDS:-30}
host=$(rustc -vV | sed -n 's/^host: //p')
# Always use a separate target directory, because these flags would force a full rebuild of a shared one.
export CARGO_TARGET_DIR=$PWD/target
# An explicit --target keeps RUSTFLAGS from applying to build scripts, which do not link libFuzzer.
RUSTFLAGS="-Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 -Cllvm-args=-sanitizer-coverage-inline-8bit-counters \
-Cllvm-args=-sanitizer-coverage-pc-table -Cllvm-args=-sanitizer-coverage-trace-compares" \
  cargo build --locked --quiet --release --bins --target "$host"
bin=$PWD/target/$host/release/fuzz

if [ $# = 2 ] && [ ! -d "corpus/$2" ]; then
  FUZZ_TARGET=$1 exec "$bin" -rss_limit_mb=512 -timeout=5 "$2"
fi

fuzz() {
  local target=$1 log=target/$1.log
  mkdir -p "target/corpus/$target" artifacts
  local flags=(-max_total_time="$seconds" -max_len=4096 -rss_limit_mb=512 -timeout=5 -artifact_prefix="artifacts/$target-")
  if FUZZ_TARGET=$target "$bin" "${flags[@]}" "target/corpus/$target" "corpus/$target" >"$log" 2>&1; then
    # The summary line looks like "#1234 DONE cov: 809 ft: 1522 corp: 29/6513b ..."
    local cov runs
    cov=$(sed -n 's/.*DONE *cov: \([0-9]*\).*/\1/p' "$log")
    runs=$(sed -n 's/^Done \([0-9]*\) runs.*/\1/p' "$log")
    echo "fuzz $target: ${seconds} s, $runs runs, $cov edges, $(ls "target/corpus/$target" | wc -l) inputs found"
  else
    tail -n 40 "$log"
    echo "fuzz $target: a finding in tests/fuzz/artifacts; again: tests/fuzz/run.sh $target FILE"
    return 1
  fi
}
export -f fuzz
export seconds bin

targets=("$@")
[ $# -gt 0 ] || targets=($(ls corpus))
printf '%s\n' "${targets[@]}" | xargs -P "${FUZZ_JOBS:-$(getconf _NPROCESSORS_ONLN)}" -I{} bash -euo pipefail -c 'fuzz {}'
