# Build, test and benchmark targets: see `make help`. Requires Rust >= 1.95 and Python >= 3.11. Each target installs its
# dependencies inside the checkout; only `make setup` installs system packages.

SHELL := bash
.SHELLFLAGS := -euo pipefail -c
.DELETE_ON_ERROR:
.DEFAULT_GOAL := help
.PHONY: help prerequisites demo develop test test-fast test-docs test-binaries test-rust test-python test-oldest test-portable test-peers test-postgres test-free-threaded soak setup peers verify doc docs fix lock bench bench-micro fuzz corpus notebooks pictures clean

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
RELEASE := feae9ec
RELEASED := $(CARGO_TARGET_DIR)/released/strandline-$(RELEASE)
MIRROR_MAKER := .peers/mirror-maker/.complete
OLD_KAFKA := .peers/old-kafka/.complete
RUST_REPORT := $(CARGO_TARGET_DIR)/test-rust.log
WHOLE_REPORT := $(CARGO_TARGET_DIR)/test-rust-whole.log

# Runs the Python tests that match a marker expression in JOBS workers, excluding tests that need an idle machine.
# faulthandler kills a worker that hangs while holding the GIL, which pytest-timeout cannot interrupt.
JOBS ?= 3
TIMEOUT := 300
# The time budgets in seconds, for one Python test and one Rust test binary. Slower ones are listed, but do not fail.
BUDGET := 10
RUST_BUDGET := 60
PYTEST = STRANDLINE_BIN=$${STRANDLINE_BIN-$(CURDIR)/$(BIN)/strandline} STRANDLINE_RELEASED_BIN=$(RELEASED) $(BIN)/python -m pytest \
	--budget=$(BUDGET) --timeout $(TIMEOUT) -o faulthandler_timeout=$$(($(TIMEOUT) + 30)) -o faulthandler_exit_on_timeout=true
pytest = $(PYTEST) -m '($(1)) and not alone' --numprocesses $(JOBS) --dist loadfile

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

test-fast: prerequisites $(TOOLS) $(INSTALLED) ## test the main path of every feature that needs no external server, in about two minutes
	$(call pytest,not peer and not long) @tests/fast.txt

# The Python tests often wait, so the Rust tests run concurrently and report last. The trap lets Ctrl-C stop the background job.
test: prerequisites $(TOOLS) $(INSTALLED) $(DUCKDB) $(OLD_PYTEST) $(PYTEST_ASYNCIO) test-binaries ## run the tests that need only Rust and Python
	@(trap - INT; exec $(MAKE) test-rust RUST_TEST_THREADS=1 STRANDLINE_TIMES=0.3 SKIP='--skip a_thousand_brokers_on_disk') >$(RUST_REPORT) 2>&1 & \
	python=passed; $(MAKE) --no-print-directory --silent test-python || python=FAILED; \
	rust=passed; wait $$! || { rust=FAILED; sed '/ ok$$/d' $(RUST_REPORT); sed -n '/ FAILED$$/p' $(RUST_REPORT); }; \
	awk '/^ *Running / { binary = $$0; sub(/^ *Running /, "", binary) } /^test result:/ && $$(NF) + 0 > $(RUST_BUDGET) \
	  { print "Rust test binary over the budget of $(RUST_BUDGET) s: " $$(NF) "  " binary }' $(RUST_REPORT); \
	echo "make test: Python tests $$python, Rust tests $$rust in $$((SECONDS / 60)) min $$((SECONDS % 60)) s (Rust log: $(RUST_REPORT))"; \
	[ $$python = passed ] && [ $$rust = passed ]

# The seed is fixed, so that failures are reproducible. The integration tests mostly wait, so they run in the background
# during the unit tests. Their output is printed last to avoid interleaving. The trap lets Ctrl-C stop the background job.
test-rust: export RUST_TEST_THREADS ?= 3
test-rust: export PROPTEST_RNG_SEED ?= 1
test-rust: export STRANDLINE_PANIC_LOG = $(abspath $(CARGO_TARGET_DIR))/test-rust-panics.log
test-rust: test-binaries ## run the Rust tests
	@: >$$STRANDLINE_PANIC_LOG
	@(trap - INT; exec cargo test $(LOCKED) $(ALL) --test '*' --no-fail-fast -- $(SKIP)) >$(WHOLE_REPORT) 2>&1 & \
	status=0; cargo test $(LOCKED) $(ALL) --exclude strandline --no-fail-fast || status=1; \
	wait $$! || status=1; cat $(WHOLE_REPORT); if grep . $$STRANDLINE_PANIC_LOG; then status=1; fi; exit $$status

test-binaries:
	@$(FAST_RUSTC) cargo test $(LOCKED) $(ALL) --no-run

test-python: $(TOOLS) $(INSTALLED) $(DUCKDB) $(OLD_PYTEST) $(PYTEST_ASYNCIO) ## run the Python tests, and compare the broker with Kafka's stored transcripts
	$(call pytest,not peer and not long and not docs)

test-docs: BUDGET := 60
test-docs: $(TOOLS) $(INSTALLED) ## check the built site, the notebooks, the type stub and the types of the examples
	$(call pytest,docs and not peer and not long)

test-oldest: $(TOOLS) $(INSTALLED) $(VENV)/.oldest/.complete ## run the manual's examples with the oldest supported pyarrow, pandas, polars and DuckDB
	PYTHONPATH=$(CURDIR)/$(VENV)/.oldest $(PYTEST) tests/python/docs/test_examples.py -k 'tutorial or dataframes or stream-processing/sql or pipelines or joins or producing-records or schema or record-search'

test-portable: ## run the log and store tests with the portable (non-Linux) file operations
	cargo test $(LOCKED) -p strandline-log -p strandline-store --features portable,strandline-log/test-util

test-peers: TIMEOUT := 900
test-peers: BUDGET := 60
test-peers: $(INSTALLED) $(DUCKDB) $(VENV)/.spark $(RELEASED) peers ## run the tests that need Java, Go, kcat, Chromium, Kerberos, PostgreSQL or an S3 server
	$(call pytest,peer and not long)

# The oldest and newest PostgreSQL versions that change data capture supports.
POSTGRES_VERSIONS := 14 18
test-postgres: TIMEOUT := 900
test-postgres: BUDGET := 60
test-postgres: $(INSTALLED) peers ## run the capture and sink tests with the oldest and newest PostgreSQL, from conda-forge
	for version in $(POSTGRES_VERSIONS); do packaging/install.sh postgres $$version; \
	  PG_BIN=$(CURDIR)/$(VENV)/.postgres-$$version/bin $(call pytest,peer) tests/peers/postgres; done

# PYTHON_GIL=0 keeps other libraries from enabling the GIL. Tests that need polars or DuckDB are skipped, even in CI.
# Python warns about every fork of a process with threads, which several tests do on purpose. With
# context-aware warnings, `pytest.warns` would miss those from background threads.
FREE_THREADED := $(VENV)/.free-threaded/bin
test-free-threaded: ## run the client, scan and fixture tests on free-threaded Python, from conda-forge
	packaging/install.sh free_threaded
	$(FREE_THREADED)/python -m pip install -q --no-compile $(call pinned,venv) --group free-threaded . \
	  -C build-args='$(LOCKED) --compression-method stored --profile dev --features test-util'
	CI= PYTHON_GIL=0 PYTHON_CONTEXT_AWARE_WARNINGS=0 PYTHONPATH=tests PYTHONWARNINGS='ignore:This process:DeprecationWarning' \
	  STRANDLINE_BIN=$(CURDIR)/$(FREE_THREADED)/strandline $(FREE_THREADED)/python -m pytest \
	  -p support.free_threaded -m 'not peer and not long and not alone and not docs' --numprocesses $(JOBS) --dist loadfile \
	  tests/python/clients tests/python/scans tests/python/testing/test_pytest_plugin.py tests/python/testing/test_named_topics.py

# TIMES multiplies the number of seeds and cases. A failed step does not stop the remaining steps.
TIMES ?= 5
# Each run explores new seeds.
soak: export STRANDLINE_FIRST_SEED := $(or $(STRANDLINE_FIRST_SEED),$(shell echo $$((RANDOM * 32768 + RANDOM))))
soak: export STRANDLINE_TIMES = $(TIMES)
soak: TIMEOUT := 7200
soak: BUDGET := 600
soak: $(INSTALLED) $(DUCKDB) $(VENV)/.big-data $(VENV)/.dagster $(RELEASED) $(MIRROR_MAKER) $(OLD_KAFKA) peers ## run the tests that are too long for CI: more seeds, longer faults, other platforms
	@echo "soak: to repeat these seeds, run make soak TIMES=$(TIMES) STRANDLINE_FIRST_SEED=$$STRANDLINE_FIRST_SEED"
	status=0; packaging/install.sh kubernetes || status=1; \
	$(call pytest,long or soak) || status=1; $(PYTEST) -m alone || status=1; \
	PROPTEST_CASES=$$((128 * $(TIMES))) $(MAKE) --no-print-directory test-rust PROPTEST_RNG_SEED=$$STRANDLINE_FIRST_SEED || status=1; \
	$(CHECK_WITHOUT_TEST_UTIL) --no-default-features || status=1; \
	$(MAKE) --no-print-directory --keep-going doc macos windows test-portable test-postgres test-free-threaded licenses workflows || status=1; exit $$status

setup: ## install the system packages for test-peers with apt-get, as root; WINE=1 adds those for wheel-windows
	packaging/install.sh system $(if $(WINE),wine)

peers: $(TOOLS) ## install Apache Kafka, franz-go, Kerberos and SeaweedFS inside the checkout
	packaging/install.sh peers

# Aliases for individual parts of `setup` and `peers`.
engines franz-go kerberos: peers $(DUCKDB)
kcat chromium: setup
wine: WINE := 1
wine: setup

# Type-checks the binary and the extension module as users build them. `make soak` adds --no-default-features.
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

doc: $(BUILDER) ## build the Rust API documentation, and check its links
	RUSTDOCFLAGS="-D warnings" PYO3_PYTHON=$(CURDIR)/$(BIN)/python cargo doc $(LOCKED) $(ALL) --no-deps

docs: $(VENV)/.docs ## build the manual in site/, and check its links
	$(BIN)/zensical build --strict --clean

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
BENCH ?= views floor broker idle takeover failover scaling clients reads frames embeddings mappings questions large_files distance pipelines exports replicas postgres jobs mirror bucket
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
	@$(BIN)/python -m pip install -q --no-compile $(call pinned,venv) --group $* && touch $@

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
$(INSTALLED): PACKAGE := $(if $(wildcard $(EDITABLE)),--editable) '.[frames,demo]'
$(INSTALLED): $(BUILDER) $(RUST_SOURCES) $(if $(wildcard $(EDITABLE)),,$(PYTHON_SOURCES)) | prerequisites
	@$(FAST_RUSTC) packaging/install.sh package $(call pinned,venv) $(PACKAGE) duckdb -C build-args='$(BUILD_ARGS)' && touch $@

$(MIRROR_MAKER) $(OLD_KAFKA): .peers/%/.complete: tests/peers/%.xml
	mvn -q -B -f $< dependency:copy-dependencies -DoutputDirectory=$(CURDIR)/$(@D) && touch $@

$(RELEASED):
	$(FAST_RUSTC) packaging/install.sh released $(RELEASE) $@
