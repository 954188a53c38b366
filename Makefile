# The two commands of the README are `make demo` and `make test`; the rest is for developers.

TARGET := $(abspath $(or $(CARGO_TARGET_DIR),target))
CARGO  := cargo
# One selection everywhere: with `-p` or `--exclude` cargo unifies features anew, and builds most dependencies once more.
ALL    := --workspace
# The longest first: three run at a time.
SUITES := stock travel ovn chaos host deploy servers openapi cluster stock_ovn clients_cluster vault input publish transfers image_servers ansible backups upgrade recover pylxd testbed metrics zones config client fresh
# Integration tests of the crates, by name; those of tests/ are the suites, the simulation and the layering.
CRATES := api api/cli api/client migration node node/driver node/runtime ovn raft raft/model scheduler storage
UNITS  := $(basename $(notdir $(wildcard $(CRATES:=/tests/*.rs)))) lxc_host net_host qemu_agent api sim

# The folder of an installed `basaltd` and `basalt`, which the demo then need not build. `make demo INSTALLED=` builds them anyway.
INSTALLED := $(shell p=$$(command -v basaltd) && test -x "$${p%/*}/basalt" && echo "$${p%/*}")

# What random tests draw from: always the same in `make test`, something new in `make random`.
export PROPTEST_RNG_SEED ?= 1
export CHAOS_SEED ?= 1
export HOST_SEED ?= 1
# Half the usual number of cases. `make random` has all of them.
export PROPTEST_CASES ?= 128

.PHONY: help demo demo-down deb test check unit suites random deep fuzz compat bench sim

help:
	@sed -n 's/^\([a-z-]*\):.*## /  make \1	/p' Makefile

demo: ## three nodes on this machine, with containers and a virtual machine; leaves them running (root)
ifeq ($(INSTALLED),)
	@echo "The first build takes about 15 minutes on 2 cores, and the demo 2 more."
else
	@echo "Using basaltd and basalt of $(INSTALLED). The first build takes about 3 minutes on 2 cores, and the demo 2 more."
endif
	tests/packages.sh run build
	@# Where these cannot be had, the demo says what it leaves out.
	tests/packages.sh ovn || true
	tests/packages.sh vm || true
ifeq ($(INSTALLED),)
	$(CARGO) build --release $(ALL) --no-default-features --bin basaltd --bin basalt --bin basalt-vmm --bin basalt-image --bin demo
else
	$(CARGO) build --release -p basalt-tests --no-default-features --bin demo
endif
	BASALT_BIN_DIR=$(or $(INSTALLED),$(TARGET)/release) $(TARGET)/release/demo up $(TARGET)/demo

demo-down: ## takes the demo away, with every trace
	@test ! -x $(TARGET)/release/demo || $(TARGET)/release/demo down $(TARGET)/demo

deb: ## the Debian packages basalt and basaltd, in target/deb, which apt can use as a repository
	tests/packages.sh build deb
	$(CARGO) build --release $(ALL) --no-default-features --bin basaltd --bin basalt --bin basalt-vmm --bin basalt-image
	CARGO=$(CARGO) node/debian/build.sh $(TARGET)/release $(TARGET)/deb

test: check unit suites ## all tests, the cheap ones first
	@. tests/failed.sh; summary $(TARGET)/unit; summary $(TARGET)/suites

check: ## format, layering, lints, documentation
	$(CARGO) fmt --all --check
	$(CARGO) test -q $(ALL) --test layering
	$(CARGO) clippy -q $(ALL) --all-targets -- -D warnings
	@# The features are those that only tests need: with them, what clippy has checked of the dependencies serves here too.
	RUSTDOCFLAGS="-D warnings -A rustdoc::private_intra_doc_links" $(CARGO) doc -q $(ALL) --no-deps --features tokio/test-util,basalt-types/schema

unit: ## tests of each crate, and the simulation
	@# It makes the virtual machine that a test starts.
	$(CARGO) build -q $(ALL) --bin basalt-image
	@CARGO=$(CARGO) tests/unit.sh $(TARGET)/unit --lib --bins $(addprefix --test ,$(UNITS))

suites: ## real agents in namespaces: cluster, containers, stock clients, chaos (root)
	$(CARGO) build -q $(ALL) --bins --tests
	@rm -rf $(TARGET)/compat
	BASALT_BIN_DIR=$(TARGET)/debug CARGO=$(CARGO) tests/suites.sh $(TARGET)/suites $(SUITES)
	@# It says where the table of clients is out of date; `make compat` mends that.
	-@$(TARGET)/debug/compat check

random: ## the random tests with a new seed, which it prints; SEED=n repeats one
	@seed=$(or $(SEED),$$(shuf -i 1-4294967295 -n 1)); echo "make random SEED=$$seed repeats this run"; \
	$(MAKE) unit suites SUITES="chaos host travel openapi" SIM_FIRST=$$seed PROPTEST_RNG_SEED=$$seed \
	    PROPTEST_CASES=256 CHAOS_SEED=$$seed HOST_SEED=$$seed SCHEMATHESIS_SEED=$$seed

deep: ## tests that take several hours or need another kernel, in an emulated machine (root); JOBS=n runs n at a time
	tests/packages.sh run build vm test deep
	@# Programs built for speed, as several clusters run at a time, and a test mostly waits.
	$(CARGO) build --release $(ALL) --bins
	BASALT_BIN_DIR=$(TARGET)/release $(CARGO) test $(ALL) --no-fail-fast --test deep --test deploy --test travel -- --ignored --nocapture --test-threads=$(or $(JOBS),4)

fuzz: ## any input against the devices of microVMs, for ten minutes or SECONDS=n; needs `cargo install --locked cargo-fuzz`
	@# Without a sanitizer, the stable compiler will do.
	cd node/vmm && $(CARGO) fuzz run --sanitizer none devices -- -max_total_time=$(or $(SECONDS),600) -timeout=10

compat: ## writes the table of clients in api/docs/clients.md by what the suites found
	@$(CARGO) build -q $(ALL) --bins
	@$(TARGET)/debug/compat write

sim: ## the simulation alone; SEED=n replays one seed
	$(if $(SEED),SIM_SEED=$(SEED)) $(CARGO) test $(ALL) --test sim -- --nocapture

bench: ## measures Basalt beside bare LXC, etcd and Incus, and writes tests/docs/bench.md; ONLY=raft,front takes some parts (root)
	tests/packages.sh run build ovn bench
	@# Where these cannot be had, virtual machines are skipped.
	tests/packages.sh vm || true
	$(CARGO) build --release $(ALL) --bin basaltd --bin basalt --bin basalt-vmm --bin bench
	BASALT_BIN_DIR=$(TARGET)/release $(TARGET)/release/bench $(ONLY)
