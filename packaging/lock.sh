#!/usr/bin/env bash
# Resolves the dependency groups of pyproject.toml into packaging/constraints. The arguments go to `uv pip compile`.
set -euo pipefail
cd "$(dirname "$0")/.."

# Each file covers every platform and every Python version that can run the tests.
compile() {
  local name=$1
  shift
  "${UV:-uv}" pip compile --quiet --universal --python-version 3.14 --no-annotate --no-cache \
    --custom-compile-command 'make lock' --output-file "packaging/constraints/$name.txt" "$@"
}

compile venv pyproject.toml --all-extras --group={dev,installers,pytest-asyncio,big-data,dagster,notebooks,cross,uv} "$@"
# These groups conflict with the versions in the virtual environment.
for group in duckdb-iceberg oldest oldest-pytest; do
  compile $group --group $group "$@"
done
