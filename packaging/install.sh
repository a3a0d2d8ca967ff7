#!/usr/bin/env bash
# Installs the dependencies of the Makefile's targets. Only `system` installs anything outside the checkout.
#
#   install.sh venv                  the virtual environment, with the tools that build a wheel
#   install.sh package ARGUMENTS     this package, with pip, showing build progress
#   install.sh released COMMIT FILE  the binary of an earlier commit
#   install.sh peers                 Apache Kafka, franz-go, Kerberos and SeaweedFS, where their installers are available
#   install.sh postgres VERSION      that version of PostgreSQL
#   install.sh kubernetes            kube-apiserver and etcd
#   install.sh free_threaded         a free-threaded Python
#   install.sh system [wine]         Debian's packages
set -euo pipefail
cd "$(dirname "$0")/.."
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$PWD/target}
if [ "${OS:-}" = Windows_NT ]; then bin=.venv/Scripts; else bin=.venv/bin; fi

has() { command -v "$1" >/dev/null; }

venv() {
  [ -x $bin/pip ] || "${PYTHON:-python3}" -m venv .venv
  $bin/python -m pip install -q --constraint packaging/constraints/venv.txt pip
  $bin/python -m pip install -q --constraint packaging/constraints/venv.txt --group build
}

package() {
  local log=.venv/install.log line crates=0
  echo "Building strandline. The first build compiles about 350 crates. Full output: $log"
  # pip shows the compiler's output only with --verbose, among hundreds of other lines.
  $bin/python -u -m pip install --verbose --no-compile "$@" 2>&1 | tee $log | while read -r line; do
    case $line in
      Compiling*) printf '%3d:%02d  [%d] %s\n' $((SECONDS / 60)) $((SECONDS % 60)) $((++crates)) "${line%% (*}" ;;
      Blocking* | Collecting* | Downloading\ crates* | Installing\ collected*) echo "        ${line%% (*}" ;;
    esac
  done || { grep -v '^ *Compiling' $log | tail -n 100 >&2 && exit 1; }
}

released() {
  local commit=$1 file=$2
  rm -rf "$file.src" && mkdir -p "$file.src"
  git archive "$commit" | tar -x -m -C "$file.src"
  # A distinct version lets the release's crates share the target directory and compiled dependencies with this checkout.
  # Sharing also requires the same profiles and locked versions.
  git show "$commit:Cargo.toml" | sed -e "s/^version = \"\(.*\)\"/version = \"\1-$commit\"/" -e '/^\[profile\.dev\]/,$d' >"$file.src/Cargo.toml"
  sed -n '/^\[profile\.dev\]/,$p' Cargo.toml >>"$file.src/Cargo.toml"
  cp Cargo.lock "$file.src"
  (cd "$file.src" && CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false cargo build --features test-util --bin strandline)
  mv "$CARGO_TARGET_DIR/debug/strandline" "$file"
  rm -r "$file.src"
}

# Installs a conda-forge package in a directory, unless the given program is already there or on the PATH.
from_conda() {
  local program=$1 folder=$2 package=$3
  if has "$program" || [ -x "$folder/bin/$program" ] || [ -x "$folder/sbin/$program" ]; then return; fi
  if has micromamba; then
    micromamba create -q -y -p "$PWD/$folder" -c conda-forge "$package" >/dev/null
  else
    echo "peers: neither $program nor micromamba is installed, so the tests that need $program are skipped"
  fi
}

kafka() {
  if ! has java || ! has mvn; then
    echo "peers: Java or Maven is not installed, so the tests that need Apache Kafka are skipped"
    return
  fi
  if ! [ .peers/lib/.complete -nt tests/peers/pom.xml ]; then
    mvn -q -B -f tests/peers/pom.xml dependency:copy-dependencies -DoutputDirectory="$PWD/.peers/lib"
    touch .peers/lib/.complete
  fi
  if ! [ .peers/delta-spark/.complete -nt tests/peers/delta-spark.xml ]; then
    mvn -q -B -f tests/peers/delta-spark.xml dependency:copy-dependencies \
      -DincludeGroupIds=io.delta,io.unitycatalog -DoutputDirectory="$PWD/.peers/delta-spark"
    touch .peers/delta-spark/.complete
  fi
  # A class data sharing archive halves JVM startup time.
  [ "$CARGO_TARGET_DIR/peers.jsa" -nt .peers/lib/.complete ] || PYTHONPATH=tests $bin/python -m support.classes
}

# Installing Debian's package would start a server, and conda-forge's package omits promtool, so extract only that binary.
unpack_promtool() {
  local folder=.venv/.prometheus
  if has promtool || [ -x $folder/bin/promtool ]; then return; fi
  mkdir -p $folder/bin
  if has apt-get && (cd $folder && apt-get download -qq prometheus 2>/dev/null); then
    dpkg-deb --fsys-tarfile $folder/prometheus_*.deb | tar -x -C $folder/bin --strip-components=3 ./usr/bin/promtool
    rm $folder/prometheus_*.deb
  else
    echo "peers: promtool is not installed, so the test of the alert rules is skipped"
  fi
}

peers() {
  mkdir -p .peers
  unpack_promtool
  kafka
  from_conda krb5kdc .venv/.krb5 krb5
  from_conda weed .venv/.seaweedfs seaweedfs=4.18
  from_conda go .peers/go go-nocgo
  export PATH="$PATH:$PWD/.peers/go/bin"
  if has go && ! CGO_ENABLED=0 go build -C tests/peers/go -o "$PWD/.peers/franz-go" .; then
    echo "peers: franz-go needs Go 1.27 or later, so its tests are skipped"
  fi
}

postgres() {
  local folder=.venv/.postgres-$1
  if [ -x "$folder/bin/pg_ctl" ]; then return; fi
  if ! has micromamba; then
    echo "postgres: PostgreSQL $1 comes from conda-forge, so install micromamba" >&2
    exit 1
  fi
  micromamba create -q -y -p "$PWD/$folder" -c conda-forge "postgresql=$1" >/dev/null
}

kubernetes() {
  local folder=.peers/kubernetes
  if [ -x $folder/bin/kube-apiserver ]; then return; fi
  if has micromamba; then
    micromamba create -q -y -p "$PWD/$folder" --override-channels -c conda-forge kubernetes-server=1.34 etcd >/dev/null
  else
    echo "kubernetes: micromamba is not installed, so the validation of the manifest is skipped"
  fi
}

free_threaded() {
  local folder=.venv/.free-threaded
  if [ -x $folder/bin/python ]; then return; fi
  if ! has micromamba; then
    echo "free_threaded: the interpreter comes from conda-forge, so install micromamba" >&2
    exit 1
  fi
  micromamba create -q -y -p "$PWD/$folder" -c conda-forge python-freethreading=3.14 pip >/dev/null
}

system() {
  local packages=(curl kcat openssl libsasl2-modules-gssapi-mit chromium chromium-driver postgresql mariadb-server-core iproute2 procps openssh-client openssh-server) missing=()
  has java || packages+=(default-jdk-headless)
  has mvn || packages+=(maven)
  [ "${1:-}" != wine ] || packages+=(wine wine64 gcc-mingw-w64-x86-64-win32)
  if ! has apt-get; then
    echo "setup: this system has no apt-get. Install what Debian calls ${packages[*]}" >&2
    exit 1
  fi
  for package in "${packages[@]}"; do
    [ "$(dpkg-query -W -f '${db:Status-Status}' "$package" 2>/dev/null)" = installed ] || missing+=("$package")
  done
  # `peers` downloads the prometheus package, which requires apt's package lists.
  if [ ${#missing[@]} = 0 ] && apt-cache show prometheus >/dev/null 2>&1; then return; fi
  echo "setup: installing these system packages with apt-get: ${missing[*]}"
  if [ "$(id -u)" != 0 ]; then
    echo "setup: that needs root, so run it with sudo" >&2
    exit 1
  fi
  apt-get update -qq
  DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "${missing[@]}" >/dev/null
}

case ${1:-} in
  venv | package | released | peers | postgres | kubernetes | free_threaded | system) "$@" ;;
  *) sed -En '2,11s/^# ?//p' packaging/install.sh >&2 && exit 2 ;;
esac
