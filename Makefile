# `make help` lists what there is. Variables:
#
#   ARGS="…"         more arguments for `moim dev`, `make bench` and `make differential`
#   ENGINE=memory    the same as ARGS="--engine memory": nodes keep nothing when they stop
#   MOIM=PATH        a built `moim` for `make e2e`, which otherwise builds one
#   SIMULATION="…"   another command to run the simulator with

ARGS ?=
CARGO ?= cargo
# Said to cargo as well: a user's settings may name another place.
export CARGO_TARGET_DIR := $(or $(CARGO_TARGET_DIR),$(CURDIR)/target)
BINARIES = $(CARGO_TARGET_DIR)
# What is tried is compiled soon; what is measured, and simulated for hours, is what is shipped.
PROFILE = dev-release
ENGINE_ARGS = $(addprefix --engine ,$(ENGINE))
# Bounded, so that every `make test` runs the same; `make sim` runs many more, and goes on where it was stopped.
SEEDS ?= 500
OPERATIONS ?= 2000
CASES ?= 20000
SWEEP = sweep --seeds $(SEEDS) --operations $(OPERATIONS)

.PHONY: help dev test e2e lint sim differential soak bench bootstrap
.NOTPARALLEL:

help:
	@echo 'make dev     build Moim and start a cluster of three nodes on this machine'
	@echo 'make test    everything that has to pass: format, lints, docs, tests, comparison with Redis, simulation'
	@echo 'make e2e     cluster clients in Python, Node.js, Java and Go while nodes come and go; MOIM=PATH'
	@echo 'make lint    what needs tools of its own: licences, unused dependencies, spelling'
	@echo 'make sim     the simulator alone, for as long as it takes; SEEDS=20000 OPERATIONS=2000'
	@echo 'make differential   compare replies with Redis and check linearizability; ARGS="--duration 1h"'
	@echo 'make soak    property tests with a fresh seed and many cases; CASES=20000'
	@echo 'make bench   CPU, latency, memory and disk beside Redis, Redis Cluster and etcd; ARGS="--full"'

dev: bootstrap
	$(CARGO) build --profile $(PROFILE) -p moim
	"$(BINARIES)/$(PROFILE)/moim" dev $(ENGINE_ARGS) $(ARGS)

test: BOOTSTRAP = --checks
test: bootstrap
	$(CARGO) fmt --all --check
	$(CARGO) xtask tidy
	scripts/check-python
	$(CARGO) clippy --workspace --all-targets -- -D warnings
	RUSTDOCFLAGS='-D warnings' $(CARGO) doc --workspace --no-deps
	$(CARGO) test --workspace
# The tests have built both programs. A slow machine runs fewer seeds instead of taking longer.
	"$(BINARIES)/debug/moim-differential" --moim "$(BINARIES)/debug/moim" --seeds 300 --duration 25s
# The simulator that the tests have built: its assertions are on.
	$(or $(SIMULATION),"$(BINARIES)/debug/moim-sim" $(SWEEP))

e2e: BOOTSTRAP = --clients
e2e: bootstrap
	MOIM="$(MOIM)" $(CARGO) xtask show cluster-clients

lint:
	@scripts/lint

sim: SEEDS = 20000
sim: SUMS = $(BINARIES)/simulation-$(shell git rev-parse --short HEAD)
sim:
	$(or $(SIMULATION),$(CARGO) run --release --quiet -p moim-sim -- $(SWEEP)) --keep-going --resume "$(SUMS)"

differential: BOOTSTRAP = --checks
differential: bootstrap
	$(CARGO) build -p moim -p moim-differential
	"$(BINARIES)/debug/moim-differential" --moim "$(BINARIES)/debug/moim" $(ARGS)

# A fresh seed each time; a failure prints it, and the minimal case is kept in `proptest-regressions`.
soak:
	PROPTEST_RNG_SEED=$$(od -An -N7 -tu8 /dev/urandom | tr -d ' ') PROPTEST_CASES=$(CASES) $(CARGO) test -p moim-core -p moim-node

bench: bootstrap
	$(CARGO) build --release -p moim
	@python3 -B bench --binary "$(BINARIES)/release/moim" $(ENGINE_ARGS) $(ARGS)

bootstrap:
	@scripts/bootstrap $(BOOTSTRAP)
