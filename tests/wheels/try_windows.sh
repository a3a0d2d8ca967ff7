#!/usr/bin/env bash
# Runs test_windows.py against a Windows wheel under Wine: `try_windows.sh WHEEL`. The Wine prefix, a conda-forge Python
# and its packages are cached in .peers/windows.
set -euo pipefail
here=$(realpath "$(dirname "$0")")
if ! command -v micromamba >/dev/null; then
  echo "$1 was built and not tried: there is no micromamba" >&2
  exit 1
fi
mkdir -p .peers/windows
home=$(realpath .peers/windows)
version=3.14

install() {
  "${PYTHON:-python3}" -m pip install -q --upgrade --target "$home/site" --only-binary=:all: --no-compile \
    --platform win_amd64 --python-version $version "$@"
}

if [ ! -e "$home/.complete" ]; then
  [ -e "$home/python/python.exe" ] ||
    micromamba create -q -y --platform win-64 -p "$home/python" -c conda-forge python=$version >/dev/null
  # If this module is present, `platform` calls a function that Wine does not implement.
  rm -f "$home/python/DLLs/_wmi.pyd"
  echo ../../../site >"$home/python/Lib/site-packages/site.pth"
  (
    export WINEPREFIX=$home/prefix WINEARCH=win64 WINEDEBUG=-all WINEDLLOVERRIDES='mscoree=;mshtml='
    wine wineboot -i
    wine winecfg -v win10
  )
  library=$home/prefix/drive_c/windows/system32/bcryptprimitives.dll
  [ -e "$library" ] || x86_64-w64-mingw32-gcc -shared -o "$library" "$here/prng.c" -ladvapi32
  # pip resolves dependencies for the host system, so list the Windows-only colorama and tzdata explicitly.
  install colorama confluent-kafka pandas polars pyarrow pytest pytest-timeout tzdata
  touch "$home/.complete"
fi
install --no-deps "$1"
"$here/wine_python.sh" "$home" -m pytest -p no:cacheprovider "Z:$here/test_windows.py" </dev/null
