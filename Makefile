# The two commands of the README are `make demo` and `make test`; the rest is for developers.

TARGET := $(abspath $(or $(CARGO_TARGET_DIR),target))
ifneq ($(words $(TARGET)),1)
$(error The path "$(TARGET)" contains a space. Move the checkout, or set CARGO_TARGET_DIR to a path without spaces)
endif
export CARGO := cargo
# One selection everywhere: with `-p` or `--exclude` cargo unifies features anew, and builds most dependencies once more.
ALL    := --workspace
# Likewise one set of programs for all release builds.
PROGRAMS := --bin basaltd --bin basalt --bin basalt-vmm --bin basalt-image

# Where the web console is built, and the prefix of `make web-install`.
export BASALT_WEB_DIR ?= $(TARGET)/web
PREFIX ?= /usr/local

# The directory of an installed `basaltd` and `basalt`, which the demo then need not build. `make demo INSTALLED=` builds them anyway.
INSTALLED := $(shell p=$$(command -v basaltd) && test -x "$${p%/*}/basalt" && echo "$${p%/*}")

# What random tests draw from: always the same in `make test`, something new in `make random` and `make deep`.
export PROPTEST_RNG_SEED ?= 1
export CHAOS_SEED ?= 1
export HOST_SEED ?= 1
# A part of the usual number of cases. `make random` and `make deep` have all of them.
export PROPTEST_CASES ?= 32
suites: export SIM_SEEDS ?= 64
new_seed = seed=$(or $(SEED),$$(shuf -i 1-4294967295 -n 1)); echo "SEED=$$seed repeats this run"; \
    export SIM_FIRST=$$seed PROPTEST_RNG_SEED=$$seed CHAOS_SEED=$$seed HOST_SEED=$$seed SCHEMATHESIS_SEED=$$seed \
    PROPTEST_CASES=256 SIM_SEEDS=200

# Otherwise nextest starts a copy of itself for each test, only to make Ctrl-Z safe at that moment.
export NEXTEST_DOUBLE_SPAWN := 0

# With SKIP=1, a test whose requirements are missing is skipped and listed. Otherwise it fails.
export BASALT_SKIP := $(SKIP)
export BASALT_SKIPPED := $(TARGET)/skipped

# The lints and the record of `make deep` use git. A recipe line, as git may first have to be installed.
need_git = git rev-parse --git-dir >/dev/null || \
    { echo "make $@ needs git and a clone that it can read. A source archive is not enough: use git clone." >&2; exit 1; }

# Installs groups of packages for the tests.
require = [ "$$(id -u)" = 0 ] || [ -n "$(SKIP)" ] || { tests/packages.sh run build vm test; \
        echo "Many tests need root. Run make as root, or skip them with SKIP=1." >&2; exit 1; }; \
    tests/packages.sh $(1) || [ -n "$(SKIP)" ] || \
        { echo "Install these, or skip the tests that need them with SKIP=1." >&2; exit 1; }

.PHONY: help toolchain rust-toolchain demo demo-down web web-install web-tools screenshot deb test requirements check clippy build lints suites random deep release-check fuzz compat bench sim
.NOTPARALLEL:

help:
	@sed -n 's/^\([a-z-]*\):.*## /  make \1	/p' Makefile

# One of these is the first prerequisite of a target, so that it fails before anything is installed or built.
toolchain: ## checks the versions of Rust and Node.js
	@tests/toolchain.sh rust node

rust-toolchain:
	@tests/toolchain.sh rust

demo: toolchain ## three members on this host, with containers, a VM and the web console; leaves them running (root)
	@echo "[1/3] Installing packages"
	@tests/packages.sh run build
	@$(MAKE) --silent web
	@# Where these are not available, the demo says what it leaves out.
	@tests/packages.sh ovn || true
	@tests/packages.sh vm || true
ifeq ($(INSTALLED),)
	@echo "[2/3] Building Basalt without optimisation, so it is slower than the programs of make deb"
	@# With a test program, cargo selects the same features as for `make test`, which then reuses the dependencies.
	$(COMPILER) $(CARGO) build $(ALL) --bins --test suites
else
	@echo "[2/3] Building the demo, which uses basaltd and basalt of $(INSTALLED)"
	$(CARGO) build -p basalt-tests --bin demo
endif
	@echo "[3/3] Starting the cluster"
	@BASALT_BIN_DIR=$(or $(INSTALLED),$(TARGET)/debug) $(TARGET)/debug/demo up $(TARGET)/demo

demo-down: ## removes the demo and all its data
	@test ! -x $(TARGET)/debug/demo || $(TARGET)/debug/demo down $(TARGET)/demo

web: $(BASALT_WEB_DIR)/manifest.json ## the web console, in target/web

# Directories are listed too, so that a deleted file counts as a change.
$(BASALT_WEB_DIR)/manifest.json: $(shell find api/web */docs */README.md node/vmm/README.md ansible/roles -name node_modules -prune -o -print)
	@tests/toolchain.sh node
	@$(MAKE) --silent web-tools
	cd api/web && npm run --silent build

web-install: web ## installs the web console for a basaltd in /usr/local/bin, or in PREFIX/bin (root)
	rm -rf "$(DESTDIR)$(PREFIX)/share/basalt/web"
	install -d "$(DESTDIR)$(PREFIX)/share/basalt"
	umask 022 && cp -r --no-preserve=mode $(BASALT_WEB_DIR) "$(DESTDIR)$(PREFIX)/share/basalt/web"

web-tools: api/web/node_modules/.package-lock.json ## the npm packages that build, check and test the web console

# npm writes this record last, so an interrupted installation is repeated.
api/web/node_modules/.package-lock.json: api/web/package-lock.json
	@tests/toolchain.sh node
	cd api/web && npm ci --loglevel=error --include=dev

screenshot: web-tools web ## takes the picture of the web console in the README again, while `make demo` runs (root)
	. $(TARGET)/demo/env && member='{"url": "'$$BASALT_API_node1'", "directory": "'$$BASALT_DIR_node1'"}' && \
	    BASALT_CLUSTER='{"program": "'$$BASALT'", "members": ['$$member']}' env -C api/web node tests/screenshot.ts

deb: toolchain web ## the Debian packages basalt, basaltd and basalt-web, in target/deb, which apt can use as a repository
	tests/packages.sh build deb
	$(CARGO) build --release $(ALL) $(PROGRAMS)
	node/debian/build.sh $(TARGET)/release $(BASALT_WEB_DIR) $(TARGET)/deb

# Clippy compiles the workspace for the tests. A pass of its own takes four more minutes, which the budget does not have.
test: export COMPILER := RUSTC_WORKSPACE_WRAPPER=$(CURDIR)/tests/rustc.sh
test: toolchain ## installs what it needs, then runs the lints and the first tier of tests (root)
	@$(call require,build deb)
	@# The other packages and the lints use one core, so they run beside the build. The compiler's packages are final by now.
	@printf '%s\n' build 'requirements lints' | xargs -L 1 -P 2 $(MAKE) --no-print-directory
	@$(MAKE) --no-print-directory suites
	$(COMPILER) tests/deep.py check

requirements: toolchain
	@$(call require,run build vm test)

check: toolchain clippy lints ## format, lints and type checks; lists the parts of `make deep` that are out of date

# Unlike `-- -D warnings`, this setting shares the results with a plain `cargo clippy`.
clippy: rust-toolchain
	CARGO_BUILD_WARNINGS=deny $(CARGO) clippy -q $(ALL) --all-targets --keep-going

build: rust-toolchain
	$(COMPILER) $(CARGO) build -q $(ALL) --bins --tests --keep-going

lints: toolchain web-tools
	@$(need_git)
	$(CARGO) fmt --all --check
	tests/lint.sh $(TARGET)
	cd api/web && npm run --silent check
	tests/bench/summary.py check
	@tests/deep.py stale

# With SKIP=1, the tests that need Node.js are skipped without it.
suites: $(if $(SKIP),,toolchain) build ## the first tier of tests alone; ONLY='test(/^ovn::/)' takes a filter of nextest (root)
	@$(MAKE) --silent web-tools web || [ -n "$(SKIP)" ]
	@rm -rf "$(TARGET)/compat" "$(BASALT_SKIPPED)"
	$(COMPILER) BASALT_BIN_DIR=$(TARGET)/debug $(CARGO) nextest run $(ALL) $(if $(ONLY),-E '$(ONLY)')
	@[ ! -s $(BASALT_SKIPPED) ] || sort -u $(BASALT_SKIPPED)
	$(TARGET)/debug/compat check

random: toolchain requirements ## the random tests with a new seed, which it prints; SEED=n repeats one (root)
	@$(new_seed); $(MAKE) suites ONLY='not binary(suites) | test(/^(chaos|host|migration|openapi)::/)'

deep: toolchain ## the second tier of tests: PART='name...', PART=all, or the part that is most out of date (root)
	tests/packages.sh run build vm test deep
	@$(need_git)
	$(CARGO) build -q $(ALL) --bins --tests
	@# Release programs, as emulated hosts and the repetitions are bound by CPU time.
	$(CARGO) build --release $(ALL) $(PROGRAMS)
	@$(new_seed); BASALT_BIN_DIR=$(TARGET)/release tests/deep.py run $(PART)

release-check: ## the parts of `make deep` that a release must pass on one commit; an interrupted run resumes (root)
	@$(MAKE) --no-print-directory deep PART=release

fuzz: rust-toolchain ## any input against the devices of microVMs and the storage parsers, each for ten minutes or SECONDS=n; needs `cargo install --locked cargo-fuzz`
	@# Without a sanitizer, the stable compiler will do.
	cd node/vmm && $(CARGO) fuzz run --sanitizer none devices -- -max_total_time=$(or $(SECONDS),600) -timeout=10
	cd storage && for target in tar btrfs transfer; do $(CARGO) fuzz run --sanitizer none $$target -- \
	    -max_total_time=$(or $(SECONDS),600) -timeout=10 -rss_limit_mb=512 || exit; done

compat: rust-toolchain ## writes the results of the last tests into the table of clients in tests/docs/clients.md
	@$(CARGO) build -q $(ALL) --bins --test suites
	@$(TARGET)/debug/compat write

sim: rust-toolchain ## the simulation alone; SEED=n replays one seed
	$(if $(SEED),SIM_SEED=$(SEED)) $(CARGO) nextest run $(ALL) --lib --no-capture -E 'package(basalt-sim)'

bench: toolchain ## measures Basalt beside bare LXC, etcd and Incus, and writes tests/docs/bench.md; ONLY=raft,front takes some parts (root)
	tests/packages.sh run build ovn bench
	@# Where these are not available, VMs are skipped.
	tests/packages.sh vm || true
	$(CARGO) build --release $(ALL) $(PROGRAMS) --bin bench
	@# The parts that have succeeded are written even if another one fails.
	BASALT_BIN_DIR=$(TARGET)/release $(TARGET)/release/bench $(ONLY); status=$$?; tests/bench/summary.py write && exit $$status
