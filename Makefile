# `make help` lists the targets. Variables:
#
#   ARGS="…"         extra arguments for dev, e2e, release-check, availability, differential, bench, budgets and measure
#   CRATES="…"       the crates that `make check` tests; by default those that differ from the main branch
#   JOBS=3           the number of scenarios that `make e2e` runs at once; by default 5
#   ENGINE=memory    the same as ARGS="--engine memory": nodes keep no data when they stop
#   MOIM=PATH        a `moim` binary for e2e, release-check, availability, bench, measure and dist to use instead of building one
#   LOAD=incr        the loads that `make budgets` counts; by default all
#   PROFILE=dist     the Cargo profile of bench, budgets and measure; by default tune, or dist with ARGS=--document
#   CROSS=TARGET     a second target for `make dist`, such as aarch64-unknown-linux-musl
#   FROM=1           the first seed of the simulator's sweep; by default a number that the commit determines
#   SIMULATION="…"   a command to run instead of the simulator's sweep

ARGS ?=
CARGO ?= cargo
# Exported so that cargo uses this directory even if the user's cargo settings name another.
export CARGO_TARGET_DIR := $(or $(CARGO_TARGET_DIR),$(CURDIR)/target)
BINARIES = $(CARGO_TARGET_DIR)
# `make dev` uses a profile that compiles quickly, and leaves out the feature `full`. Cargo.toml explains the other profiles.
PROFILE = dev-release
ENGINE_ARGS = $(addprefix --engine ,$(ENGINE))
SEEDS ?= 5000
# Each commit sweeps other seeds.
FROM ?= $(shell echo $$((0x0$$(git rev-parse HEAD 2>/dev/null | cut -c1-8) + 1)))
OPERATIONS ?= 2250
CASES ?= 20000
SIMULATOR = "$(BINARIES)/simulate/moim-sim"
SWEEP = sweep --from $(FROM) --seeds $(SEEDS) --operations $(OPERATIONS)
CHANGED_FILES = $(shell git diff --name-only $$(git merge-base HEAD main 2>/dev/null || echo HEAD); git ls-files --others --exclude-standard)
CHANGED_CRATES = $(foreach crate,$(wildcard crates/*),$(if $(filter $(crate)/%,$(CHANGED_FILES)),$(notdir $(crate))))
# The integration tests of the tools are in moim.
CRATES ?= $(sort $(CHANGED_CRATES) $(if $(filter moim-tools,$(CHANGED_CRATES)),moim))
# All test builds leave out the feature `full`, so that they share their compiled crates. Only `make test-full` has it.
LEAN = --no-default-features
TEST = CARGO="$(CARGO)" scripts/test
# Current servers that `make test` also compares Moim with, if they are installed. See docs/internals/testing.md.
REFERENCES ?= $(wildcard $(BINARIES)/redis/bin/redis-server $(BINARIES)/valkey/bin/valkey-server)
STATIC_TARGET = $(shell uname -m)-unknown-linux-musl
# With the profile dist, every target uses the static program that ships.
IS_DIST = $(filter dist,$(PROFILE))
PROGRAM = $(or $(MOIM),$(BINARIES)/$(if $(IS_DIST),$(STATIC_TARGET)/)$(PROFILE)/moim)
BUILD_DIST = scripts/bootstrap --dist && CARGO="$(CARGO)" scripts/build-static
BUILD_PROGRAM = $(if $(MOIM),,$(if $(IS_DIST),$(BUILD_DIST),$(CARGO) build --profile $(PROFILE) -p moim))
AVAILABILITY = PYTHONPATH=bench python3 -B -m availability --binary "$(PROGRAM)" $(if $(RELEASE_7),--previous "$(RELEASE_7)")
CHECK_SYSTEMD = scripts/bootstrap --dist && scripts/check-systemd "$(PROGRAM)" "$(RELEASE_7)"
TEST_STAGES = test-build test-fast test-redis
TEST_ALL_STAGES = test-style test-clippy test-docs test-slow test-full

.PHONY: $(TEST_STAGES) $(TEST_ALL_STAGES)
.PHONY: help dev dist site check test test-all e2e release-check availability lint reference sim sweep differential soak bench budgets measure bootstrap
.NOTPARALLEL:

help:
	@echo 'make dev           build Moim and start a three-node cluster on this machine'
	@echo 'make dist          build a static program, a Debian package and an OCI image in target/packages'
	@echo 'make site          build the manual as a site with search in target/site; make dist packs it too'
	@echo 'make check         quick check: format, tidy, and Clippy and the fast tests for the crates you changed; CRATES="moim-node"'
	@echo 'make test          all fast tests, with real servers and a short simulation, and a comparison with Redis'
	@echo 'make test-all      the rest of CI: linters, type checkers, licences, rustdoc, doctests, slow tests, 200 seeds, mutations and the feature full'
	@echo 'make e2e           every feature and kind of fault on real processes, at small sizes; ARGS=crashes selects by name'
	@echo 'make release-check the scenarios of e2e, and also their full sizes, applications, Kubernetes, systemd, a fresh clone, the sweep and availability'
	@echo 'make availability  rehearse a session store in two regions through faults, and an upgrade from RELEASE_7 if it is set; needs root'
	@echo 'make lint          checks that need the internet or extra tools: advisories, unused dependencies, spelling'
	@echo 'make reference     regenerate docs/reference and the API schemas from the code'
	@echo 'make sim           long tests, measurements and a long sweep of the simulator'
	@echo 'make sweep         only that sweep; SEEDS=5000 OPERATIONS=2250 FROM=1'
	@echo 'make differential  compare replies with Redis and check linearizability; ARGS="--duration 1h"'
	@echo 'make soak          property tests with a new seed and many cases; CASES=20000'
	@echo 'make bench         compare the cost and latency of sessions with other stores; ARGS=--help lists more'
	@echo 'make budgets       count the messages, syncs and instructions of requests; LOAD=incr selects one; needs valgrind'
	@echo 'make measure       measure Moim when idle, while it grows and with much data; ARGS=--help lists the measurements'

dev: bootstrap
	$(CARGO) build --profile $(PROFILE) -p moim $(LEAN)
	"$(BINARIES)/$(PROFILE)/moim" dev $(ENGINE_ARGS) $(ARGS)

dist: PROFILE = dist
dist: CROSS_TARGET = $(if $(MOIM),,$(CROSS))
dist:
	@scripts/bootstrap --dist
	$(BUILD_PROGRAM)
	$(if $(CROSS_TARGET),rustup target add $(CROSS_TARGET) && CARGO_PROFILE_DIST_DEBUG=false CARGO_PROFILE_DIST_STRIP=symbols \
	  $(CARGO) build --profile dist --locked -p moim --target $(CROSS_TARGET))
	scripts/dist $(or $(MOIM),"$(PROGRAM)") $(if $(CROSS_TARGET),"$(BINARIES)/$(CROSS_TARGET)/dist/moim")

site:
	@scripts/site

check: PACKAGES = $(addprefix -p ,$(CRATES)) $(LEAN)
check:
	@scripts/bootstrap --checks
	$(CARGO) fmt --all --check
	$(CARGO) xtask tidy
	$(if $(strip $(CRATES)),$(CARGO) clippy $(PACKAGES) --all-targets -- -D warnings)
	$(if $(filter moim-e2e moim-differential,$(CRATES)),$(CARGO) build -p moim $(LEAN))
	$(if $(strip $(CRATES)),$(TEST) -- $(PACKAGES),@echo 'No crate differs from main, so Clippy and the tests did not run. Name crates with CRATES=.')

test:
	@scripts/bootstrap --test
	@MAKE="$(MAKE)" scripts/stages $(TEST_STAGES)

# This also builds the programs that the later stages run.
test-build:
	$(CARGO) test --workspace $(LEAN) --no-run

test-fast:
	$(TEST) -- --workspace $(LEAN)

# On a slow machine the differential test runs fewer seeds instead of taking longer.
test-redis:
	$(CARGO) build -p moim -p moim-differential $(LEAN)
	"$(BINARIES)/debug/moim-differential" --moim "$(BINARIES)/debug/moim" --seeds 300 --duration 25s
	for server in $(REFERENCES); do \
	  "$(BINARIES)/debug/moim-differential" replies --moim "$(BINARIES)/debug/moim" --redis-server "$$server" --seeds 300 --duration 15s || exit; \
	done
	"$(BINARIES)/debug/moim-differential" replies --moim "$(BINARIES)/debug/moim" --seeds 150 --duration 15s -- \
		--set=node.experiments=true --set=node.tiny_pages=true --set=node.cache_bytes=1048576

test-all:
	@scripts/bootstrap --checks
	@MAKE="$(MAKE)" scripts/stages $(TEST_ALL_STAGES)

test-style:
	$(CARGO) fmt --all --check
	$(CARGO) xtask tidy
	scripts/check-python
	scripts/check-javascript
	scripts/render-kubernetes --check
	scripts/check-dependencies

test-clippy:
	$(CARGO) clippy --workspace --all-targets -- -D warnings

test-docs:
	RUSTDOCFLAGS='-D warnings' $(CARGO) doc --workspace --no-deps
	$(CARGO) test --workspace $(LEAN) --doc

# The slow tests include the simulator's mutations and its sweep.
test-slow:
	$(TEST) --ignored slow -- --workspace $(LEAN)

# These crates have code that only `full` compiles. The first command also builds the program for the scenarios of the second.
test-full:
	$(TEST) -- -p moim -p moim-tls -p moim-transfer
	$(TEST) --ignored full -- -p moim-e2e

e2e: PROFILE = tune
e2e: TIER = e2e
release-check: PROFILE = dist
release-check: TIER = release
# Arguments that select scenarios leave out the sweep, the check under systemd and the availability run.
release-check: AFTER_SCENARIOS = $(if $(filter-out --again,$(ARGS)),,$(MAKE) sweep && $(CHECK_SYSTEMD) && $(AVAILABILITY) $(ARGS))
# A static program ignores LD_PRELOAD, so the scenarios that need it use a second program.
release-check: export MOIM_E2E_DYNAMIC ?= $(if $(MOIM),,$(BINARIES)/tune/moim)
release-check: BUILD_DYNAMIC = $(if $(MOIM),,$(CARGO) build --profile tune -p moim)
# The check under systemd comes hours later, so its needs are checked first.
release-check: CHECK_NEEDS = $(if $(AFTER_SCENARIOS),[ -x "$(RELEASE_7)" ] && [ $$(id -u) = 0 ] || \
  { echo 'Run this as root with the program of release 7 in RELEASE_7.' >&2; exit 1; },echo 'With these ARGS only scenarios run.')
e2e release-check:
	@$(CHECK_NEEDS)
	@scripts/bootstrap --$(TIER)
	$(BUILD_DYNAMIC)
	$(BUILD_PROGRAM)
	MOIM="$(PROGRAM)" CARGO="$(CARGO)" scripts/e2e --tier $(TIER) $(addprefix --jobs ,$(JOBS)) $(ARGS)
	$(AFTER_SCENARIOS)

availability: PROFILE = dist
availability:
	$(BUILD_PROGRAM)
	$(AVAILABILITY) $(ARGS)

lint:
	@scripts/lint

# The schemas come first, because the page of the HTTP API includes them.
reference: export MOIM_UPDATE_REFERENCE = 1
reference: bootstrap
	$(CARGO) test -p moim-api --lib reference
	$(CARGO) test -p moim-protocol --lib reference
	$(CARGO) test -p moim-tools --lib reference_figures
	$(CARGO) test -p moim-tools --lib reference
	$(CARGO) test -p moim $(LEAN) --bin moim reference

# The measurements fail if they exceed the bounds in docs/internals. The sweep comes last, because it is the longest.
sim:
	$(CARGO) test --profile simulate -p moim-sim -- --ignored
	$(CARGO) run --profile simulate -p moim-node --example ring_memory
	$(CARGO) build --profile simulate -p moim-sim
	$(SIMULATOR) twice --seed 7
	$(SIMULATOR) levels
	$(SIMULATOR) sessions
	$(SIMULATOR) gossip --nodes 3,100,1000
	$(MAKE) sweep

# A sweep resumes where it was stopped, unless the simulator or its options have changed.
sweep: SUMS = $(BINARIES)/simulation-$(FROM)-$(OPERATIONS)-$$(cksum < $(SIMULATOR) | cut -d' ' -f1)
sweep:
	$(CARGO) build --profile simulate -p moim-sim
	$(or $(SIMULATION),$(SIMULATOR) $(SWEEP)) --keep-going --resume "$(SUMS)"

differential:
	@scripts/bootstrap --test
	$(CARGO) build -p moim -p moim-differential $(LEAN)
	"$(BINARIES)/debug/moim-differential" --moim "$(BINARIES)/debug/moim" $(ARGS)

# Each run draws a new seed. A failure prints the seed, and proptest saves the minimal case in `proptest-regressions`.
soak:
	PROPTEST_RNG_SEED=$$(od -An -N7 -tu8 /dev/urandom | tr -d ' ') PROPTEST_CASES=$(CASES) $(CARGO) test -p moim-core -p moim-protocol -p moim-state -p moim-replication -p moim-steps -p moim-node

# Published figures describe the program that ships.
bench budgets measure: PROFILE = $(if $(filter --document,$(ARGS)),dist,tune)

bench: bootstrap
	$(BUILD_PROGRAM)
	@python3 -B bench --binary "$(PROGRAM)" $(ARGS)

# `-p moim` selects the features of `full`, so that `make bench` reuses the compiled crates. The server is not built.
budgets: bootstrap
	$(CARGO) build --profile $(PROFILE) -p moim -p moim-budgets --bin moim-budgets
	@"$(BINARIES)/$(PROFILE)/moim-budgets" $(ARGS) $(LOAD)

measure: bootstrap
	$(BUILD_PROGRAM)
	MOIM="$(PROGRAM)" $(CARGO) run --profile tune --quiet -p moim-measure -- $(ARGS)

bootstrap:
	@scripts/bootstrap
