# Build, test and benchmark targets: see `make help`. Requires Rust >= 1.100 and Python >= 3.14. Each target installs its
# dependencies inside the checkout; only `make setup` installs system packages.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DELETE_ON_ERROR:
.DEFAULT_GOAL := help
.PHONY: help prerequisites demo develop test test-all test-remainder test-docs test-binaries test-rust test-python test-oldest test-portable test-peers test-postgres test-free-threaded test-latest-python soak setup peers verify check-without-default-features doc docs fix lock bench bench-micro fuzz corpus notebooks pictures clean

# On Windows, only the release targets work: run `make wheel binary` in Git Bash.
EXE := $(if $(filter Windows_NT,$(OS)),.exe)
PYTHON ?= $(if $(EXE),python,python3)
# All cargo commands share one target directory, so that nothing is compiled twice.
export CARGO_TARGET_DIR ?= $(CURDIR)/target
# In CI, cargo must not change the lock file.
LOCKED := $(if $(CI),--locked)
# Ignore any virtual environment that is active in the caller's shell.
unexport VIRTUAL_ENV CONDA_PREFIX
# pip runs with --no-compile, so Python must cache bytecode on first import.
unexport PYTHONDONTWRITEBYTECODE

COMMA := ,
VENV := .venv
BIN := $(VENV)/$(if $(EXE),Scripts,bin)
BUILDER := $(VENV)/.build
TOOLS := $(VENV)/.dev
INSTALLED := $(VENV)/.installed
# While this file exists, every target uses an editable install.
EDITABLE := $(VENV)/.editable
DUCKDB := $(VENV)/.duckdb/.complete
OLD_PYTEST := $(VENV)/.oldest-pytest/.complete
PYTEST_ASYNCIO := $(VENV)/.pytest-asyncio/.complete
CONSTRAINTS := packaging/constraints
# The pip options that apply a constraints file. Isolated build environments are pinned too.
pinned = --constraint $(CONSTRAINTS)/$(1).txt --build-constraint $(CONSTRAINTS)/venv.txt
# All crates, with the features that let the Rust tests and the test wheel share build artifacts.
ALL := --workspace --features test-util
RUST_SOURCES := Cargo.toml Cargo.lock pyproject.toml $(shell find src -type f)
PYTHON_SOURCES := $(shell find python -type f -not -name '*.pyc' -not -name '*.so')
# Huge pages make rustc faster. This is set only for builds, because other programs with jemalloc read it too.
FAST_RUSTC := $(if $(wildcard /sys/kernel/mm/transparent_hugepage),MALLOC_CONF=thp:always$(COMMA)metadata_thp:always)
PY := python tests notebooks packaging
# The documentation site truncates longer lines in code examples.
EXAMPLES := --line-length 88 README.md docs
# `cargo fmt` does not find these files, because the API table declares their modules.
API_FILES = src/wire/protocol/messages/*.rs src/broker/broker/handlers/*.rs
# The commit of the last release. The rolling upgrade test starts from its binary.
RELEASE := 5909b43
RELEASED := $(CARGO_TARGET_DIR)/released/strandline-$(RELEASE)
MIRROR_MAKER := .peers/mirror-maker/.complete
OLD_KAFKA := .peers/old-kafka/.complete

# The number of pytest workers, and the timeout of one Python test in seconds.
JOBS ?= 3
TIMEOUT := 300
# The time budgets in seconds, for one Python test and one Rust test binary. Slower ones are listed, but do not fail.
BUDGET := 10
RUST_BUDGET := 60
RUN_TESTS = VENV=$(VENV) BIN=$(BIN) LOCKED=$(LOCKED) FAST_RUSTC=$(FAST_RUSTC) JOBS=$(JOBS) TIMEOUT=$(TIMEOUT) \
	BUDGET=$(BUDGET) RUST_BUDGET=$(RUST_BUDGET) CARGO_TARGET_DIR=$(abspath $(CARGO_TARGET_DIR)) \
	STRANDLINE_RELEASED_BIN=$(RELEASED) tests/run.sh
# What the Python tests outside `make test` need, apart from peers.
ALL_TOOLS := $(TOOLS) $(INSTALLED) $(DUCKDB) $(OLD_PYTEST) $(PYTEST_ASYNCIO)

help: ## list the targets
	@sed -n 's/^\([a-z-]*\):.*## /\1\t/p' $(MAKEFILE_LIST) | expand -t 20

prerequisites:
	@PYTHON=$(PYTHON) packaging/prerequisites.sh

demo: prerequisites $(INSTALLED) ## stream a year of flight data through three brokers, killing one midway
	@echo "demo: this build is not optimized, so it is several times slower than the one that pip installs"
	$(BIN)/strandline demo --brokers 3

develop: prerequisites $(TOOLS) ## install the package in editable mode, so that Python changes need no build
	@[ -e $(EDITABLE) ] || { rm -f $(INSTALLED) && touch $(EDITABLE); }
	@$(MAKE) --no-print-directory --silent $(INSTALLED)

test: prerequisites $(TOOLS) $(INSTALLED) ## run the Rust unit tests and the main path of every feature
	@$(RUN_TESTS) tier fast

test-all: prerequisites $(ALL_TOOLS) test-binaries ## run all tests that need only Rust and Python
	@$(RUN_TESTS) tier all

test-remainder: prerequisites $(ALL_TOOLS) test-binaries ## run the tests of test-all that test omits
	@$(RUN_TESTS) tier remainder

test-rust: test-binaries ## run the Rust tests, with all seeds
	@$(RUN_TESTS) rust all

test-binaries:
	@$(FAST_RUSTC) cargo test $(LOCKED) $(ALL) --no-run

test-python: $(ALL_TOOLS) ## run the Python tests of test-all
	@$(RUN_TESTS) python_all

test-docs: $(TOOLS) $(INSTALLED) ## run the tests of the manual, the notebooks and the type stub, which are part of test-all
	@$(RUN_TESTS) python_all tests/python/docs

test-oldest: $(TOOLS) $(INSTALLED) $(VENV)/.oldest/.complete ## run the manual's examples with the oldest supported pyarrow, pandas, polars and DuckDB
	@PYTHONPATH=$(CURDIR)/$(VENV)/.oldest $(RUN_TESTS) pytest_serial tests/python/docs/test_examples.py \
	  -k 'tutorial or dataframes or stream-processing/sql or pipelines or joins or producing-records or schema or record-search'

test-portable: ## run the log and store tests with the portable (non-Linux) file operations
	cargo test $(LOCKED) -p strandline-log -p strandline-store --features portable,strandline-log/test-util

test-peers: TIMEOUT := 900
test-peers: BUDGET := 60
test-peers: $(INSTALLED) $(DUCKDB) $(VENV)/.spark $(RELEASED) peers ## run the tests that need Java, Go, kcat, Chromium, Kerberos, PostgreSQL or an S3 server
	@$(RUN_TESTS) python_peers

# The oldest and newest PostgreSQL versions that change data capture supports.
POSTGRES_VERSIONS := 14 18
test-postgres: TIMEOUT := 900
test-postgres: BUDGET := 60
test-postgres: $(INSTALLED) peers ## run the capture and sink tests with the oldest and newest PostgreSQL, from conda-forge
	@$(RUN_TESTS) postgres $(POSTGRES_VERSIONS)

FREE_THREADED := $(VENV)/.free-threaded/bin
test-free-threaded: ## run the client, scan and fixture tests on free-threaded Python, from conda-forge
	packaging/install.sh free_threaded
	$(FREE_THREADED)/python -m pip install -q --no-compile $(call pinned,venv) --group free-threaded . \
	  -C build-args='$(LOCKED) --compression-method stored --profile dev --features test-util'
	@$(RUN_TESTS) free_threaded $(FREE_THREADED)

# Ray and PyIceberg have no build for this version, so the other suites use the one in .python-version.
LATEST_PYTHON := python3.15
test-latest-python: BIN := $(VENV)/.$(LATEST_PYTHON)/bin
test-latest-python: ## run the client tests on Python 3.15, which must be installed
	[ -x $(BIN)/pip ] || $(LATEST_PYTHON) -m venv $(VENV)/.$(LATEST_PYTHON)
	$(BIN)/python -m pip install -q --constraint $(CONSTRAINTS)/venv.txt pip
	$(BIN)/python -m pip install -q --no-compile $(call pinned,venv) --group latest-python . \
	  -C build-args='$(LOCKED) --compression-method stored --profile dev --features test-util'
	@$(RUN_TESTS) python_all tests/python/clients

# TIMES multiplies the number of seeds and cases.
TIMES ?= 5
# Each run explores new seeds.
soak: export STRANDLINE_FIRST_SEED := $(or $(STRANDLINE_FIRST_SEED),$(shell echo $$((RANDOM * 32768 + RANDOM))))
soak: export STRANDLINE_TIMES = $(TIMES)
soak: TIMEOUT := 7200
soak: BUDGET := 600
soak: $(INSTALLED) $(DUCKDB) $(VENV)/.big-data $(VENV)/.dagster $(RELEASED) $(MIRROR_MAKER) $(OLD_KAFKA) peers ## run the tests that are too long for CI: more seeds, longer faults, other platforms
	@$(RUN_TESTS) soak check-without-default-features doc macos windows test-portable test-postgres test-free-threaded licenses workflows

setup: ## install the system packages for test-peers with apt-get, as root; WINE=1 adds those for wheel-windows
	packaging/install.sh system $(if $(WINE),wine)

peers: $(TOOLS) ## install Apache Kafka, franz-go, Kerberos and SeaweedFS inside the checkout
	packaging/install.sh peers

# Aliases for individual parts of `setup` and `peers`.
engines franz-go kerberos: peers $(DUCKDB)
kcat chromium: setup
wine: WINE := 1
wine: setup

# Type-checks the binary and the extension module as users build them.
CHECK_WITHOUT_TEST_UTIL = $(FAST_RUSTC) PYO3_PYTHON=$(CURDIR)/$(BIN)/python cargo check $(LOCKED) -p strandline -p strandline-python

verify: $(TOOLS) ## check formatting, lints, Python types, import layers, the default features and the fuzz targets' lock file
	cargo fmt --check && rustfmt --edition 2024 --check $(API_FILES)
	cargo update -q --workspace --locked --manifest-path tests/fuzz/Cargo.toml
	$(BIN)/ruff format --check $(PY) && $(BIN)/ruff check $(PY)
	$(BIN)/ruff format --check $(EXAMPLES)
	PYTHONPATH=python $(BIN)/lint-imports --no-cache
	$(FAST_RUSTC) PYO3_PYTHON=$(CURDIR)/$(BIN)/python cargo clippy $(LOCKED) $(ALL) --all-targets -- -D warnings
	$(CHECK_WITHOUT_TEST_UTIL)
	$(BIN)/mypy --strict python/strandline python/strandline_command python/pytest_strandline python/pyspark_strandline

check-without-default-features: $(BUILDER)
	$(CHECK_WITHOUT_TEST_UTIL) --no-default-features

doc: $(BUILDER) ## build the Rust API documentation, and check its links
	RUSTDOCFLAGS="-D warnings" PYO3_PYTHON=$(CURDIR)/$(BIN)/python cargo doc $(LOCKED) $(ALL) --no-deps

docs: $(VENV)/.docs ## build the manual and its llms.txt in site/, and check its links
	$(BIN)/zensical build --strict --clean
	$(BIN)/python packaging/llms_txt.py

fix: $(TOOLS) ## format the code, and apply lint fixes
	PYO3_PYTHON=$(CURDIR)/$(BIN)/python cargo clippy $(ALL) --all-targets --fix --allow-dirty --allow-staged
	cargo fmt && rustfmt --edition 2024 $(API_FILES)
	$(BIN)/ruff check --fix $(PY) && $(BIN)/ruff format $(PY)
	$(BIN)/ruff format $(EXAMPLES)

UPGRADE ?= --upgrade
lock: $(VENV)/.uv ## update the pinned Python packages in packaging/constraints; UPGRADE= keeps the versions that still apply
	UV=$(BIN)/uv packaging/lock.sh $(UPGRADE)

# The optimized wheel replaces the test build until the tests run again. PATHWAY and QUIX are the interpreters for
# those peers; an empty value omits the peer's rows.
PATHWAY ?= .peers/pathway/bin/python
QUIX ?= .peers/quixstreams/bin/python
BENCH ?= views floor broker capacity durability idle takeover failover scaling replay validation clients reads frames column_cache embeddings mappings tracing questions time_series time_series_jobs large_files distance pipelines exports replicas postgres jobs mirror bucket
BENCH_PYTHONS = $(if $(filter views,$(BENCH)),$(PATHWAY)) $(if $(filter pipelines exports postgres,$(BENCH)),$(QUIX))
BENCH_PEERS = $(patsubst %/bin/python,%/.complete,$(filter .peers/%,$(BENCH_PYTHONS)))
bench: peers $(MIRROR_MAKER) $(BENCH_PEERS) ## regenerate the benchmark pages in docs/development, in about 90 minutes; BENCH=frames selects one
	rm -f $(INSTALLED) && $(BIN)/python -m pip install -q $(call pinned,venv) '.[frames,demo]'
	for name in $(BENCH); do \
	  case $$name in pipelines|exports|postgres) peer='$(if $(QUIX),--quix $(QUIX))';; views) peer='$(if $(PATHWAY),--pathway $(PATHWAY))';; *) peer=;; esac; \
	  $(BIN)/python tests/bench/$$name.py --write $$peer; done

.peers/pathway/.complete .peers/quixstreams/.complete: .peers/%/.complete: $(BUILDER)
	$(BIN)/python -m venv --without-pip $(@D)
	$(BIN)/python -m pip --python $(@D)/bin/python install -q --no-compile --group $*
	$(@D)/bin/python -c 'import $*' && touch $@

bench-micro: ## benchmark individual modules; ONLY=log selects those with `log` in their path
	cargo bench --bench micro -- $(ONLY)
	$(if $(ONLY),,cargo bench --bench large_cluster)

fuzz: ## fuzz each parser, for FUZZ_SECONDS (30) per target
	tests/fuzz/run.sh

corpus: ## regenerate the seed corpus for the fuzz targets
	STRANDLINE_CORPUS=write cargo test $(LOCKED) $(ALL) --test it fuzz_corpus

notebooks: $(INSTALLED) $(VENV)/.notebooks ## run the notebooks, and save their outputs
	PYTHONPATH=tests $(BIN)/python tests/python/write_notebooks.py

pictures: $(TOOLS) $(INSTALLED) ## regenerate the console screenshots in docs/pictures, with Chromium
	PYTHONPATH=tests $(BIN)/python tests/python/write_pictures.py

clean: ## delete everything that these targets created
	rm -rf $(VENV) .peers dist site .cache LICENSE-THIRD-PARTY python/strandline/*.so $(CARGO_TARGET_DIR)

include packaging/release.mk

$(BUILDER): pyproject.toml $(wildcard $(CONSTRAINTS)/*.txt)
	@echo "Preparing the virtual environment in $(VENV)"
	@PYTHON=$(PYTHON) packaging/install.sh venv && touch $@

# Each stamp file records that the pyproject.toml dependency group of the same name is installed.
$(addprefix $(VENV)/.,spark big-data dagster notebooks docs): $(TOOLS)
$(addprefix $(VENV)/.,dev spark big-data dagster notebooks docs cross uv): $(VENV)/.%: $(BUILDER)
	@echo "Installing the dependency group $*"
	@$(BIN)/python -m pip install -q --no-compile $(call pinned,venv) --group $*
	@# Spark's workers would compile this archive at every start, which can exceed their fixed timeout of 10 s.
	@rm -f $(VENV)/lib/*/site-packages/pyspark/python/lib/pyspark.zip && touch $@

$(DUCKDB): $(BUILDER)
	@echo "Installing the dependency group duckdb-iceberg"
	@$(BIN)/python -m pip install -q --upgrade --no-warn-conflicts $(call pinned,duckdb-iceberg) --target $(@D) --group duckdb-iceberg && touch $@

# These groups conflict with the versions in the virtual environment, so each is installed in a separate directory.
$(OLD_PYTEST) $(VENV)/.oldest/.complete: $(VENV)/.%/.complete: $(BUILDER)
	@echo "Installing the dependency group $*"
	@$(BIN)/python -m pip install -q --upgrade --no-warn-conflicts --no-compile $(call pinned,$*) --target $(@D) --group $* && touch $@

# pytest loads every installed plugin, so pytest-asyncio is installed in a separate directory that only one test uses.
$(PYTEST_ASYNCIO): $(BUILDER)
	@$(BIN)/python -m pip install -q --upgrade --no-deps --no-compile $(call pinned,venv) --target $(@D) --group pytest-asyncio && touch $@

# The README's `pip install`, for the tests and the demo. The unoptimized build shares artifacts with the Rust tests;
# WHEEL=pip selects the optimized build. The wheel is installed immediately, so it is not compressed.
$(INSTALLED): BUILD_ARGS := $(LOCKED) --compression-method stored --profile $(or $(WHEEL),dev --features test-util)
$(INSTALLED): PACKAGE := $(if $(wildcard $(EDITABLE)),--editable) '.[frames,sql,demo]'
$(INSTALLED): $(BUILDER) $(RUST_SOURCES) $(if $(wildcard $(EDITABLE)),,$(PYTHON_SOURCES)) | prerequisites
	@$(FAST_RUSTC) packaging/install.sh package $(call pinned,venv) $(PACKAGE) -C build-args='$(BUILD_ARGS)' && touch $@

$(MIRROR_MAKER) $(OLD_KAFKA): .peers/%/.complete: tests/peers/%.xml
	mvn -q -B -f $< dependency:copy-dependencies -DoutputDirectory=$(CURDIR)/$(@D) && touch $@

$(RELEASED):
	$(FAST_RUSTC) packaging/install.sh released $(RELEASE) $@
