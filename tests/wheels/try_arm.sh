#!/usr/bin/env bash
# Runs round.py against a Linux ARM64 wheel: `try_arm.sh WHEEL`. On other architectures it runs under QEMU, using a
# conda-forge Python cached in .peers/arm.
set -euo pipefail
wheel=$(realpath "$1")
here=$(realpath "$(dirname "$0")")
if [ "$(uname -m)" = aarch64 ]; then
  python3 -m venv .peers/arm
  .peers/arm/bin/python -m pip install -q --force-reinstall "$wheel" pyarrow
  exec .peers/arm/bin/python "$here/round.py"
fi
for program in qemu-aarch64 micromamba; do
  if ! command -v $program >/dev/null; then
    echo "$wheel was built and not tried: there is no $program (Debian: apt-get install qemu-user libc6-arm64-cross)" >&2
    exit 1
  fi
done
python=$PWD/.peers/arm/bin/python3.14
[ -x "$python" ] || micromamba create -q -y --platform linux-aarch64 -p .peers/arm -c conda-forge python=3.14 libstdcxx >/dev/null
packages=$(mktemp -d)
trap 'rm -rf "$packages"' EXIT
python3 -m pip install -q --target "$packages" --only-binary=:all: --python-version 3.14 --implementation cp \
  --platform manylinux_2_28_aarch64 --platform manylinux2014_aarch64 --platform manylinux_2_17_aarch64 "$wheel" pyarrow
PYTHONPATH=$packages qemu-aarch64 -E LD_LIBRARY_PATH="$PWD/.peers/arm/lib" -L /usr/aarch64-linux-gnu "$python" "$here/round.py"
