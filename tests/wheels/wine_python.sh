#!/usr/bin/env bash
# Runs Windows Python under Wine: `wine_python.sh FOLDER ARGUMENTS...`. FOLDER is prepared by try_windows.sh.
set -euo pipefail
home=$(realpath "$1")
shift
export WINEPREFIX=$home/prefix WINEARCH=win64 WINEDEBUG=${WINEDEBUG--all}
# Disable Mono, Gecko and the debugger. Use Python's C runtime, because numpy and pyarrow abort with Wine's.
export WINEDLLOVERRIDES='mscoree=;mshtml=;winedbg.exe=d;ucrtbase=n,b'
export WINEPATH="Z:$home/python;Z:$home/python/Library/bin"
# Wine takes the encoding of file names from the locale.
export LC_ALL=C.UTF-8
# Under Wine 8, Python cannot start if its output is a file, so redirect it through pipes.
{ wine "$home/python/python.exe" "$@" 2>&1 >&3 3>&- | cat >&2; } 3>&1 | cat
