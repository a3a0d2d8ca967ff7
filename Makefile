# Builds, tests and measures this repository. Every target first creates what it needs: see `make help`.
#
# Requirements: Rust >= 1.94 and Python >= 3.10. The comparison with Apache Kafka also needs Java >= 17, Maven and kcat.
# Without them its tests are skipped with the reason; in CI (CI=true) they fail. The tests with franz-go run if there is
# Go >= 1.26 or micromamba.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DELETE_ON_ERROR:
.DEFAULT_GOAL := help

# On Windows, only the steps of a release work: `make wheel binary` in Git's bash.
EXE := $(if $(filter Windows_NT,$(OS)),.exe)
PYTHON ?= $(if $(EXE),python,python3)
# All cargo commands share one target folder, so that nothing is compiled twice.
export CARGO_TARGET_DIR ?= $(CURDIR)/target
# In CI, cargo must not change the lock file.
LOCKED := $(if $(CI),--locked)
# The virtual environment here does not depend on one that the caller's shell has activated.
unexport VIRTUAL_ENV CONDA_PREFIX

VENV := .venv
BIN := $(VENV)/$(if $(EXE),Scripts,bin)
BUILDER := $(VENV)/.builder
TOOLS := $(VENV)/.tools
INSTALLED := $(VENV)/.installed
DEMO := $(VENV)/.demo
QUICK := $(VENV)/quick
JARS := .peers/lib/.complete
CLASSES := $(CARGO_TARGET_DIR)/peers.jsa
BIG_DATA := $(VENV)/.big-data
CROSS := $(VENV)/.cross
ARM := aarch64-unknown-linux-gnu
APPLE := aarch64-apple-darwin
MSVC := x86_64-pc-windows-msvc
MINGW := x86_64-pc-windows-gnu

# All crates, with the features that let the tests and their wheel share what is compiled.
ALL := --workspace --features test-util
RUST := Cargo.toml Cargo.lock $(shell find src -type f)
PACKAGE := pyproject.toml $(shell find python -name '*.py*' -not -name '*.pyc')
PY := python tests notebooks packaging
# `cargo fmt` does not find them, because the API table declares their modules.
API_FILES = src/protocol/messages/*.rs src/broker/handlers/*.rs
# How many tests at once, most of which wait for something; each job has an Apache Kafka of its own.
JOBS ?= 3
PYTEST = STRANDLINE_BIN=$${STRANDLINE_BIN-$(CURDIR)/$(BIN)/strandline} $(BIN)/python -m pytest --durations 20 tests/python tests/peers
# Ends a worker that stands still with the GIL, which pytest-timeout cannot interrupt.
WATCHDOG := -o faulthandler_timeout=330 -o faulthandler_exit_on_timeout=true
SIDE_BY_SIDE = $(PYTEST) -m 'not alone and not long' $(WATCHDOG) --numprocesses $(JOBS) --dist loadfile

.PHONY: help demo test test-rust test-portable test-python soak verify doc fix bench bench-micro wheels wheel-windows wheel sdist binary notices licenses advisories workflows macos windows wine peers engines kcat franz-go kerberos chromium fuzz corpus notebooks pictures clean

help: ## list the targets
	@sed -n 's/^\([a-z-]*\):.*## /\1\t/p' $(MAKEFILE_LIST) | expand -t 14

demo: $(QUICK)/.complete ## send a year of flights through three brokers, of which one is killed half way
	@echo "demo: this build is not optimized, so its rates are a fraction of those of pip install ."
	$(QUICK)/bin/strandline demo --brokers 3

# The tests in Python mostly wait, so the Rust code's tests are compiled meanwhile, with what they leave of the cores. Two
# of those take a minute each, and run in full only in `make test-rust` and `make soak`.
test: $(TOOLS) $(DEMO) peers engines chromium ## run the tests that are not marked long, including the comparison with Apache Kafka
	nice -n 19 cargo test $(LOCKED) $(ALL) --no-run & compiler=$$!; \
	$(SIDE_BY_SIDE) || { kill $$compiler; exit 1; }; \
	wait $$compiler
	$(PYTEST) -m 'alone and not long'
	$(MAKE) --no-print-directory test-rust STRANDLINE_STORMS=25 SKIP='--skip a_thousand_brokers_on_disk'

# The tests of whole behaviours mostly wait, so those of the crates run meanwhile.
test-rust: export RUST_TEST_THREADS ?= 3
# The same cases in each run, so that a failure can be repeated. `make soak` takes other ones each time.
test-rust: export PROPTEST_RNG_SEED ?= 1
test-rust: ## run the tests of the Rust code
	cargo test $(LOCKED) $(ALL) --no-run
	cargo test $(LOCKED) $(ALL) --test '*' --no-fail-fast -- $(SKIP) & whole=$$!; \
	cargo test $(LOCKED) $(ALL) --exclude strandline --no-fail-fast || { wait $$whole; exit 1; }; \
	wait $$whole

test-portable: ## run the tests of the log and the store with the file operations of systems other than Linux
	cargo test $(LOCKED) -p strandline-log -p strandline-store --features portable

test-python: $(TOOLS) $(DEMO) peers engines chromium ## run the tests of the Python package, and the comparison with Apache Kafka
	$(SIDE_BY_SIDE)
	$(PYTEST) -m 'alone and not long'

# The commit of the last release, and how many times as many seeds and cases run as in `make test`.
RELEASE := 3e5a7ba
RELEASED := $(CARGO_TARGET_DIR)/release-$(RELEASE)
TIMES ?= 5

# The churn runs beside the other steps, but not beside the tests that measure times. A step that fails ends no other.
soak: export STRANDLINE_TIMES = $(TIMES)
soak: export STRANDLINE_RELEASED_BIN = $(RELEASED)/target/debug/strandline
soak: export STRANDLINE_BIN = $(CURDIR)/$(BIN)/strandline
soak: $(TOOLS) $(DEMO) $(BIG_DATA) peers engines $(RELEASED)/.complete ## run what is too long for CI: many seeds, a rolling upgrade, half an hour of churn
	$(BIN)/python -m pytest -s tests/soak/test_churn.py & churn=$$!; trap 'kill -INT $$churn 2>/dev/null || :' EXIT; \
	status=0; \
	$(BIN)/python -m pytest -s tests/soak/test_upgrade.py || status=1; \
	$(PYTEST) -m '(soak or long) and not alone' --timeout 3000 --numprocesses $(JOBS) --dist loadfile || status=1; \
	PROPTEST_CASES=$$((128 * $(TIMES))) $(MAKE) --no-print-directory test-rust PROPTEST_RNG_SEED=$$(date +%s) || status=1; \
	$(MAKE) --no-print-directory --keep-going demo doc macos windows test-portable licenses workflows || status=1; \
	wait $$churn || status=1; \
	$(PYTEST) -m 'long and alone' --timeout 3000 || status=1; \
	exit $$status

$(RELEASED)/.complete:
	mkdir -p $(RELEASED)
	git archive $(RELEASE) | tar -x -m -C $(RELEASED)
	cd $(RELEASED) && CARGO_TARGET_DIR=target cargo build --locked $(ALL) --bin strandline
	touch $@

verify: $(TOOLS) $(INSTALLED) ## check the format, lints and Python types
	cargo fmt --check
	rustfmt --edition 2024 --check $(API_FILES)
	$(BIN)/ruff format --check $(PY)
	$(BIN)/ruff check $(PY)
	PYO3_PYTHON=$(CURDIR)/$(BIN)/python cargo clippy $(LOCKED) $(ALL) --all-targets -- -D warnings
	$(BIN)/mypy --strict python/strandline python/strandline_command python/pytest_strandline python/pyspark_strandline

doc: $(BUILDER) ## build the documentation of the crates, and check its links
	RUSTDOCFLAGS="-D warnings" PYO3_PYTHON=$(CURDIR)/$(BIN)/python cargo doc $(LOCKED) $(ALL) --no-deps

fix: $(TOOLS) ## format the code, and apply the fixes of the linters
	cargo fmt
	rustfmt --edition 2024 $(API_FILES)
	cargo clippy $(ALL) --all-targets --fix --allow-dirty --allow-staged
	$(BIN)/ruff check --fix $(PY)
	$(BIN)/ruff format $(PY)

# The wheel that users get replaces the one of the tests, until they run again.
bench: $(TOOLS) peers ## measure this broker and Apache Kafka: writes the tables in docs/benchmarks.md
	rm -f $(INSTALLED)
	$(BIN)/python -m pip install -q '.[demo]'
	$(BIN)/python tests/bench/run.py $(or $(BENCH),--write)
	$(if $(BENCH),,for name in frames pipelines forks tiered iceberg; do $(BIN)/python tests/bench/$$name.py; done)

bench-micro: ## measure single modules; ONLY=log selects those with `log` in their path
	cargo bench --bench micro -- $(ONLY)
	$(if $(ONLY),,cargo bench --bench large_cluster)

MANYLINUX = --profile $(PROFILE) --zig --compatibility manylinux2014 --interpreter python3.11 --out dist
# `pip` builds in less time, for wheels that are not published.
PROFILE ?= release
# dist/ may have files of earlier versions.
newest = "$$(ls -t dist/$(1) | head -n 1)"
WITH_RUST_FOR := PATH="$(CURDIR)/$(BIN):$$PATH" tests/wheels/with_rust_for.sh

wheels: $(CROSS) notices ## build the wheels for Linux on x86-64 and ARM64 that work with glibc 2.17 and later, and for Windows, in dist/
	$(WITH_RUST_FOR) x86_64-unknown-linux-gnu maturin build $(LOCKED) $(MANYLINUX) --target x86_64-unknown-linux-gnu
	tests/wheels/try_pythons.sh $(call newest,strandline-*_x86_64.whl)
	$(WITH_RUST_FOR) $(ARM) maturin build $(LOCKED) $(MANYLINUX) --target $(ARM)
	tests/wheels/try_arm.sh $(call newest,strandline-*_aarch64.whl)
	$(MAKE) --no-print-directory wheel-windows

wheel-windows: $(BUILDER) wine notices ## build the wheel for Windows with MinGW in dist/, and try it under Wine
	$(WITH_RUST_FOR) $(MINGW) maturin build $(LOCKED) --profile $(PROFILE) --target $(MINGW) --out dist
	PYTHON=$(BIN)/python tests/wheels/try_windows.sh $(call newest,strandline-*-win_amd64.whl)

WINE := wine wine64 gcc-mingw-w64-x86-64-win32

wine:
	@if command -v wine >/dev/null && command -v x86_64-w64-mingw32-gcc >/dev/null; then :; \
	elif command -v apt-get >/dev/null && [ "$$(id -u)" = 0 ]; then \
	  apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $(WINE) >/dev/null; \
	else echo "the wheel for Windows needs Wine and MinGW (Debian: apt-get install $(WINE))" >&2; exit 1; fi

# The steps of a release, each for the system that it runs on. On Linux, zig links against an old C library.
HOST := $(shell rustc -vV | sed -n 's/^host: //p')
PORTABLE := $(if $(findstring linux-gnu,$(HOST)),--zig --compatibility manylinux2014,$(if $(findstring musl,$(HOST)),--compatibility musllinux_1_2))
TRY := $(PYTHON) tests/wheels/try_installed.py

wheel: $(if $(findstring --zig,$(PORTABLE)),$(CROSS),$(BUILDER)) notices ## build the wheel for this system in dist/, and try it
	PATH="$$PWD/$(BIN):$$PATH" maturin build --locked --profile $(PROFILE) $(PORTABLE) --interpreter $(BIN)/python$(EXE) --out dist
	$(TRY) $(call newest,*.whl)

sdist: $(BUILDER) notices ## pack the sources in dist/, and try a wheel that pip builds from them
	$(BIN)/maturin sdist --out dist
	$(TRY) $(call newest,strandline-[0-9]*.tar.gz)

binary: notices ## pack the plain binary for this system in dist/
	cargo build --locked --profile $(PROFILE) --bin strandline
	$(CARGO_TARGET_DIR)/$(PROFILE)/strandline$(EXE) --version
	mkdir -p dist
	tar -czf dist/strandline-$(HOST).tar.gz LICENSE* -C $(CARGO_TARGET_DIR)/$(PROFILE) strandline$(EXE)

notices: LICENSE-THIRD-PARTY ## collect the licence notices of the crates, which wheels then carry

LICENSE-THIRD-PARTY: Cargo.lock packaging/notices.py
	$(PYTHON) packaging/notices.py > $@

CHECKERS := .peers/checkers/bin
DENY := $(CHECKERS)/cargo-deny --locked --manifest-path src/python/Cargo.toml --exclude-dev check --config packaging/deny.toml

licenses: $(CHECKERS) ## check the licences and the origins of the crates
	$(DENY) licenses sources

advisories: $(CHECKERS) ## check the crates against the RustSec database, which it fetches
	$(DENY) advisories

workflows: $(CHECKERS) ## check the workflows in .github
	$(CHECKERS)/actionlint

$(CHECKERS):
	micromamba create -q -y -p $(dir $@) -c conda-forge actionlint cargo-deny

macos: $(CROSS) ## check that all code compiles for macOS
	CARGO_TARGET_DIR=$(CARGO_TARGET_DIR)/macos $(WITH_RUST_FOR) $(APPLE) cargo-zigbuild check $(LOCKED) --workspace --target $(APPLE)

windows: ## check that all code compiles for Windows
	$(WITH_RUST_FOR) $(MSVC) cargo check $(LOCKED) --workspace --target $(MSVC) --config tests/wheels/no_c.toml

peers: kcat franz-go kerberos ## install the programs that the broker is compared with
	@if ! command -v java >/dev/null || ! command -v mvn >/dev/null; then \
	  echo "peers: no java and mvn here, so Apache Kafka is left out"; \
	else $(MAKE) --no-print-directory $(CLASSES); fi

engines: $(VENV)/.duckdb/.complete ## install what reads and stores Iceberg tables
	@if [ -x $(VENV)/.seaweedfs/bin/weed ] || command -v weed >/dev/null; then :; \
	elif command -v micromamba >/dev/null; then \
	  micromamba create -q -y -p $(VENV)/.seaweedfs -c conda-forge seaweedfs=4.18 >/dev/null; \
	else echo "engines: no SeaweedFS and no micromamba here, so tables are not tested in an S3 store"; fi

$(VENV)/.duckdb/.complete: $(TOOLS)
	$(BIN)/python -m pip install -q --upgrade --target $(VENV)/.duckdb --group duckdb-iceberg
	touch $@

kcat:
	@if command -v kcat >/dev/null; then :; \
	elif command -v apt-get >/dev/null && [ "$$(id -u)" = 0 ]; then \
	  apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq kcat >/dev/null; \
	else echo "peers: no kcat here (Debian: apt-get install kcat), so it is left out"; fi

# The programs of a realm, and what kcat needs to log in to it.
kerberos: $(BUILDER)
	@if [ -x $(VENV)/.krb5/sbin/krb5kdc ] || command -v krb5kdc >/dev/null; then :; \
	elif command -v micromamba >/dev/null; then \
	  micromamba create -q -y -p $(VENV)/.krb5 -c conda-forge krb5 >/dev/null; \
	else echo "peers: no krb5kdc and no micromamba here, so Kerberos is not tested"; fi
	@if compgen -G '/usr/lib*/sasl2/libgssapiv2.so*' >/dev/null || compgen -G '/usr/lib/*/sasl2/libgssapiv2.so*' >/dev/null; then :; \
	elif command -v apt-get >/dev/null && [ "$$(id -u)" = 0 ]; then \
	  apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq libsasl2-modules-gssapi-mit >/dev/null; \
	else echo "peers: kcat has no Kerberos here (Debian: apt-get install libsasl2-modules-gssapi-mit), so that is left out"; fi

# Without Go, conda-forge's is installed beside the other programs.
franz-go: .peers/franz-go

.peers/franz-go: $(wildcard tests/peers/go/*)
	@mkdir -p .peers; \
	if ! command -v go >/dev/null && command -v micromamba >/dev/null; then \
	  micromamba create -q -y -p .peers/go -c conda-forge go-nocgo >/dev/null || :; fi; \
	export PATH="$$PATH:$(CURDIR)/.peers/go/bin" CGO_ENABLED=0; \
	if command -v go >/dev/null && go build -C tests/peers/go -o $(CURDIR)/$@ .; then :; \
	else echo "peers: franz-go was not built (it needs Go 1.26 or later), so it is left out"; fi

chromium:
	@if command -v chromium >/dev/null && command -v chromedriver >/dev/null; then :; \
	elif command -v apt-get >/dev/null && [ "$$(id -u)" = 0 ]; then \
	  apt-get update -qq && DEBIAN_FRONTEND=noninteractive apt-get install -y -qq chromium chromium-driver >/dev/null; \
	else echo "console: no chromium here (Debian: apt-get install chromium chromium-driver), so its page is not tested"; fi

fuzz: ## fuzz each parser, for FUZZ_SECONDS (30) per target
	tests/fuzz/run.sh

corpus: ## write the seeds of the fuzz targets again
	STRANDLINE_CORPUS=write cargo test $(LOCKED) $(ALL) --test it fuzz_corpus

notebooks: $(TOOLS) $(DEMO) ## run the notebooks, and store the output of their cells
	$(BIN)/python -m pip install -q --group notebooks
	$(BIN)/python tests/python/write_notebooks.py

pictures: $(TOOLS) $(DEMO) chromium ## take the pictures of the console in docs/pictures
	PYTHONPATH=tests $(BIN)/python tests/python/write_pictures.py

clean: ## delete everything that these targets created
	rm -rf $(VENV) .peers dist LICENSE-THIRD-PARTY $(CARGO_TARGET_DIR)

# What builds the wheel, and the tools of the tests, in the versions from pyproject.toml.
$(BUILDER): pyproject.toml
	[ -x $(BIN)/python ] || $(PYTHON) -m venv $(VENV)
	$(BIN)/python -m pip install -q 'pip>=25.1'
	$(BIN)/python -m pip install -q --group build
	touch $@

$(TOOLS): $(BUILDER)
	$(BIN)/python -m pip install -q --group dev
	touch $@

$(BIG_DATA): $(TOOLS)
	$(BIN)/python -m pip install -q --group big-data
	touch $@

$(CROSS): $(BUILDER)
	$(BIN)/python -m pip install -q --group cross
	touch $@

# The wheel, installed as a user would install it. Built without optimization, it shares dependencies with the tests of
# the Rust code.
$(INSTALLED): $(BUILDER) $(RUST) $(PACKAGE)
	rm -f $(CARGO_TARGET_DIR)/wheels/strandline-*.whl
	$(BIN)/maturin build $(LOCKED) --profile dev --features test-util --interpreter $(BIN)/python
	$(BIN)/python -m pip install -q --force-reinstall --no-deps $(CARGO_TARGET_DIR)/wheels/strandline-*.whl
	touch $@

# The dependencies of the extra `demo`. The wheel itself is installed already, and pip keeps it.
$(DEMO): $(INSTALLED)
	$(BIN)/python -m pip install -q 'strandline[demo]' --find-links $(CARGO_TARGET_DIR)/wheels
	touch $@

# The wheel that compiles fastest, without Iceberg tables and what the tests need, in an environment of its own.
$(QUICK)/.complete: $(BUILDER) $(RUST) $(PACKAGE)
	rm -rf $(QUICK)
	$(BIN)/maturin build $(LOCKED) --profile demo --no-default-features --interpreter $(BIN)/python --out $(QUICK)
	$(BIN)/python -m venv --without-pip $(QUICK)
	$(BIN)/python -m pip --python $(QUICK) install -q "$$(ls $(QUICK)/*.whl)[demo]"
	touch $@

$(JARS): tests/peers/pom.xml
	mvn -q -B -f tests/peers/pom.xml dependency:copy-dependencies -DoutputDirectory=$(CURDIR)/.peers/lib
	touch $@

# Halves the time in which a JVM starts. The tests start some fifty.
$(CLASSES): $(JARS)
	PYTHONPATH=tests $(PYTHON) -m support.classes
