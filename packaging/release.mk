# Targets that build, test and check the release artifacts. The root Makefile includes this file.

.PHONY: wheels wheel-windows wheel sdist binary notices licenses advisories workflows macos windows

CROSS := $(VENV)/.cross
ARM := aarch64-unknown-linux-gnu
APPLE := aarch64-apple-darwin
MSVC := x86_64-pc-windows-msvc
MINGW := x86_64-pc-windows-gnu

PACKED = --profile $(PROFILE) --compression-level 9
MANYLINUX = $(PACKED) --zig --compatibility manylinux2014 --interpreter python3.14 --out dist
# PROFILE=pip builds faster, for wheels that are not published.
PROFILE ?= release
# dist/ may still contain files from earlier versions.
newest = "$$(ls -t dist/$(1) | head -n 1)"
WITH_RUST_FOR := PATH="$(CURDIR)/$(BIN):$$PATH" tests/wheels/with_rust_for.sh

wheels: $(CROSS) notices ## build the wheels for Linux (x86-64 and ARM64, glibc 2.17 or later) and Windows in dist/
	$(WITH_RUST_FOR) x86_64-unknown-linux-gnu maturin build $(LOCKED) $(MANYLINUX) --target x86_64-unknown-linux-gnu
	tests/wheels/try_pythons.sh $(call newest,strandline-*_x86_64.whl)
	$(WITH_RUST_FOR) $(ARM) maturin build $(LOCKED) $(MANYLINUX) --target $(ARM)
	tests/wheels/try_arm.sh $(call newest,strandline-*_aarch64.whl)
	$(MAKE) --no-print-directory wheel-windows

wheel-windows: $(BUILDER) notices ## build the Windows wheel with MinGW in dist/, and test it under Wine
	@command -v wine >/dev/null && command -v x86_64-w64-mingw32-gcc >/dev/null \
	  || { echo "the wheel for Windows needs Wine and MinGW: on Debian, make setup WINE=1 installs them" >&2; exit 1; }
	$(WITH_RUST_FOR) $(MINGW) maturin build $(LOCKED) $(PACKED) --target $(MINGW) --out dist
	PYTHON=$(BIN)/python tests/wheels/try_windows.sh $(call newest,strandline-*-win_amd64.whl)

# The release steps, which build for the host platform. On Linux, zig links against an old glibc.
HOST := $(shell rustc -vV 2>/dev/null | sed -n 's/^host: //p')
PORTABLE := $(if $(findstring linux-gnu,$(HOST)),--zig --compatibility manylinux2014,$(if $(findstring musl,$(HOST)),--compatibility musllinux_1_2))
TRY := $(PYTHON) tests/wheels/try_installed.py

wheel: $(if $(findstring --zig,$(PORTABLE)),$(CROSS),$(BUILDER)) notices ## build the wheel for this platform in dist/, and test it
	PATH="$$PWD/$(BIN):$$PATH" maturin build --locked $(PACKED) $(PORTABLE) --interpreter $(BIN)/python$(EXE) --out dist
	$(TRY) $(call newest,*.whl)

sdist: $(BUILDER) notices ## build the source distribution in dist/, and test a wheel that pip builds from it
	$(BIN)/maturin sdist --out dist
	$(TRY) $(call newest,strandline-[0-9]*.tar.gz)

VERSION = $(shell sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml | head -n 1)
BUILD := $(if $(findstring --zig,$(PORTABLE)),cargo-zigbuild zigbuild --target $(HOST).2.17,cargo build --target $(HOST))
BUILT := $(CARGO_TARGET_DIR)/$(HOST)/$(PROFILE)

# Windows does not include the C runtime (Python and Visual Studio install it), so the binary links it statically.
binary: export CARGO_TARGET_X86_64_PC_WINDOWS_MSVC_RUSTFLAGS := -C target-feature=+crt-static
binary: $(if $(findstring --zig,$(PORTABLE)),$(CROSS)) notices ## package the standalone binary for this platform in dist/
	PATH="$$PWD/$(BIN):$$PATH" $(BUILD) --locked --profile $(PROFILE) --bin strandline
	$(BUILT)/strandline$(EXE) --version
	mkdir -p dist
	tar -czf dist/strandline-$(VERSION)-$(HOST).tar.gz LICENSE* -C $(BUILT) strandline$(EXE)

notices: LICENSE-THIRD-PARTY ## collect the third-party license notices to include in the wheels

LICENSE-THIRD-PARTY: Cargo.lock packaging/notices.py
	$(PYTHON) packaging/notices.py > $@

CHECKERS := .peers/checkers/bin
DENY := $(CHECKERS)/cargo-deny --locked --manifest-path src/bindings/python/Cargo.toml --exclude-dev check --config packaging/deny.toml

licenses: $(CHECKERS) ## check the licenses and sources of all crates
	$(DENY) licenses sources

advisories: $(CHECKERS) ## check the crates against the RustSec database, which it fetches
	$(DENY) advisories

workflows: $(CHECKERS) ## check the workflows in .github
	$(CHECKERS)/actionlint

$(CHECKERS):
	micromamba create -q -y -p $(dir $@) -c conda-forge actionlint=1.7.12 cargo-deny=0.19.0

macos: $(CROSS) ## check that all code, including the tests, compiles for macOS
	CARGO_TARGET_DIR=$(CARGO_TARGET_DIR)/macos $(WITH_RUST_FOR) $(APPLE) cargo-zigbuild check $(LOCKED) $(ALL) --all-targets --target $(APPLE)

windows: ## check that all code compiles for Windows
	$(WITH_RUST_FOR) $(MSVC) cargo check $(LOCKED) --workspace --target $(MSVC) --config tests/wheels/no_c.toml
