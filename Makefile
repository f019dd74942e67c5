# Run `make` to list the targets. docs/development/testing.md describes the test tiers.
# The targets of lint, CI, test-all, soak and the benchmarks are in test/make.

GO      ?= go
VERSION ?= $(shell git describe --tags --always --dirty 2>/dev/null || echo dev)
# The service that `make release` releases alone. The default is to release everything.
SERVICE ?=
# Directories that `make run` processes. The default is two directories of the Go source tree.
ARGS    ?=
# The time limit of one test package.
TIMEOUT ?= 29m
# Extra flags for `go test`, such as -v.
TESTFLAGS ?=

# VCS stamping fails when the checkout belongs to another user, as it often does in a container.
export GOFLAGS := $(strip $(GOFLAGS) -buildvcs=false)
# By default, a race-enabled program sleeps for one second before it exits.
export GORACE := $(strip $(GORACE) atexit_sleep_ms=0)

SERVICES := $(patsubst %/go.mod,%,$(wildcard services/*/go.mod))
MODULES  := test tools examples cmd/waybill internal $(SERVICES) pkg pkg/s3blob
# This module is outside the workspace, so that Asynq and River are not dependencies of Waybill.
PEERS    := test/bench/peers
PATTERNS := $(patsubst %,./%/...,$(MODULES))
MAINS    := ./cmd/waybill $(patsubst %,./%,$(wildcard services/*/cmd/*))
LDFLAGS  := -X main.version=$(VERSION)
GOTEST    = $(GO) test -count=1 -vet=off -timeout $(TIMEOUT) $(TESTFLAGS)

# REQUIRE_TESTS makes `go test` fail if its -run pattern names a test that does not exist.
REQUIRE_TESTS := -exec '"$(CURDIR)/test/make/require-tests.sh"'
# CACHE_LINK reuses a test binary instead of linking it again.
CACHE_LINK := -toolexec '"$(CURDIR)/test/make/cache-link.sh"'
# docs/development/simulation.md describes the simulation.
SIMTEST = GOGC=400 $(GO) test -count=1 -vet=off -tags sim -ldflags=-checklinkname=0 -cpu 1 ./test/sim $(TESTFLAGS)
# A simulation uses one core, so SIM_CASES runs the conformance and directed cases in several processes.
SIM_CASES = $(SIMTEST) -exec '"$(CURDIR)/test/make/process-per-test.sh"' -timeout $(TIMEOUT) -skip TestSearch
# Tests use a fixed seed by default. SEED_ENV gives a command the caller's WAYBILL_SEED, or else a fresh one.
SEED_ENV := WAYBILL_SEED=$(or $(WAYBILL_SEED),$(strip $(shell od -An -N4 -tu4 /dev/urandom)))

# renovate: golang.org/x/vuln
VULNCHECK_VERSION := v1.11.0
# The URL of the vulnerability database. It can be a local copy (file:///path).
VULNDB            ?= https://vuln.go.dev

# Suites never run side by side, even with -j: a broker that is starved of CPU misses its heartbeats.
.NOTPARALLEL:
MAKEFLAGS += --no-print-directory

.PHONY: help build install release run run-cluster test baseline vulncheck vet generate tidy tidy-check clean

help: ## List the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / {printf "  make %-15s %s\n", $$1, $$2}' $(MAKEFILE_LIST)
	@printf '\n%s\n' 'Stages of gate: test $(GATE_STAGES)' 'Parts of test-all: $(TEST_ALL_PARTS)' 'Parts of soak: $(SOAK_PARTS)' | fold -s

build: ## Build every binary into bin/
	$(GO) build -ldflags '$(LDFLAGS)' -o bin/ $(MAINS)

install: ## Install every binary into GOBIN (by default ~/go/bin)
	$(GO) install -ldflags '$(LDFLAGS)' $(MAINS)

# VERSION must be given: its default, which describes the commit, is not passed on.
release: ## Build modules and archives into dist/ (VERSION=0.4.0, optionally SERVICE=router)
	@$(GO) run ./tools/release -version '$(if $(filter file,$(origin VERSION)),,$(VERSION))' -service '$(SERVICE)'

run: ## Build bin/waybill and run the demo (ARGS="dir1 dir2" selects its input)
	$(GO) build -ldflags '$(LDFLAGS)' -o bin/ ./cmd/waybill
	@bin/waybill demo $(ARGS)

run-cluster: ## Run the demo on three local nodes and kill one of them halfway
	$(GO) build -ldflags '$(LDFLAGS)' -o bin/ ./cmd/waybill
	@bin/waybill demo --cluster $(ARGS)

# The slowest packages start first. Many tests wait for timers, so more packages run at once than there are cores.
# GOGC saves CPU time. test/harness/cache_inputs.go explains the tag, and test/harness/build_stamp.go the id of the run.
# Most tests create and fsync the files of a new mesh, which costs much less in memory. All other targets use the disk.
test: SLOWEST := ./test/brokers/conformance ./cmd/waybill/internal/cli ./services/router ./test/api/sdk ./services/registry ./test/operations/security
test: ## Run the tests that need only Go (under 150 s once compiled)
	@start=$$(date +%s); result=PASS; \
	memory=$$(test/make/memory-dir.sh); trap '[ -z "$$memory" ] || rm -rf "$$memory"' EXIT; trap 'exit 1' HUP INT TERM; \
	WAYBILL_TEST_RUN=$$start-$$$$ GOGC=400 $(GOTEST) -tags uncached $(CACHE_LINK) $${memory:+-exec "env TMPDIR=$$memory"} -p 4 $(SLOWEST) $(PATTERNS) || result=FAIL; \
	printf '\n%s: make test took %d s (every module, builtin conformance, SDK, CLI, kill -9)\n' $$result $$(($$(date +%s) - start)); \
	printf 'Not run: %s\nRun one with `make NAME`, or all with `make test-all`. `make soak` has the long fault runs.\n' '$(filter-out test,$(TEST_ALL_PARTS))'; \
	[ $$result = PASS ]

generate: ## Regenerate the code and the references of the queue options, and the other references of the CLI
	$(GOTEST) ./test/api/options -update
	$(GOTEST) ./cmd/waybill/internal/cli -run TestReference -update

# A new baseline replaces the fixtures of a prerelease, whose version has a hyphen. A prerelease adds no saved data,
# because its format level can still change.
baseline: FIXTURES := internal/testkit/wiretest/testdata
baseline: ## Make a commit the release that later changes must stay compatible with (VERSION=0.4.0, COMMIT=HEAD)
	@echo '$(if $(filter file,$(origin VERSION)),,$(VERSION))' | grep -Eqx '[0-9]+\.[0-9]+\.[0-9]+(-[0-9A-Za-z.-]+)?' || { echo 'name the release, as in: make baseline VERSION=0.4.0 or VERSION=0.4.0-dev.1'; exit 2; }
	@commit=$$(git rev-parse --verify '$(or $(COMMIT),HEAD)^{commit}') && fixtures=$$(git show $$commit:$(FIXTURES)/unreleased.jsonl) && \
	rm -f $(FIXTURES)/*-*.jsonl && printf '%s\n' "$$fixtures" >$(FIXTURES)/$(VERSION).jsonl && echo "$(VERSION) $$commit" | tee BASELINE
	$(if $(findstring -,$(VERSION)),,$(GOTEST) -tags integration ./test/deploy/skew -run TestSavedData_FinishesItsWorkExactly -save)

# Each module is checked as it is released: without the workspace, which can select newer versions.
vulncheck: ## Fail if released Go code calls a function with a known vulnerability (needs the network)
	@status=0; for module in $(filter-out test tools examples internal,$(MODULES)); do echo "$$module:"; \
	GOWORK=off CGO_ENABLED=0 $(GO) run -C $$module golang.org/x/vuln/cmd/govulncheck@$(VULNCHECK_VERSION) -db '$(VULNDB)' ./... || status=1; \
	done; exit $$status

vet: ## Run go vet (lint includes its checks)
	@$(GO) vet -tags integration,sim $(PATTERNS)
	@cd $(PEERS) && GOWORK=off $(GO) vet

# Downloading the whole module graph completes go.work.sum, so that no other go command adds to it.
tidy: ## Update go.mod, go.sum and go.work.sum after a change of dependencies
	@for module in $(MODULES) $(PEERS); do (cd $$module && GOWORK=off $(GO) mod tidy) || exit 1; done
	@$(GO) mod download all

# This check runs without the workspace, which would hide a requirement missing from a go.mod.
tidy-check:
	@for module in $(MODULES) $(PEERS); do (cd $$module && GOWORK=off $(GO) mod tidy -diff) || { echo "$$module is not tidy (run make tidy)"; exit 1; }; done

clean: ## Remove bin/, dist/ and site/
	rm -rf bin dist site

include test/make/lint.mk
include test/make/gate.mk
include test/make/test-all.mk
include test/make/soak.mk
include test/make/kubernetes.mk
include test/make/bench.mk
include test/make/docs.mk
