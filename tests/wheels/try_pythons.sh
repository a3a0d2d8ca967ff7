#!/usr/bin/env bash
# Runs round.py against a wheel on every supported Python version: `try_pythons.sh WHEEL`. The interpreters come from
# conda-forge and are cached in .peers.
set -euo pipefail
here=$(dirname "$0")
if ! command -v micromamba >/dev/null; then
  echo "$1 was tried with no other Python: there is no micromamba" >&2
  exit 1
fi
for version in 3.14 3.15; do
  python=.peers/python$version
  [ -x $python/bin/python ] || micromamba create -q -y -p $python -c conda-forge python=$version pip >/dev/null
  $python/bin/python -m pip install -q --force-reinstall "$1" pyarrow
  $python/bin/python "$here/round.py"
done
