# Run `make` to list the targets. docs/development/testing.md describes the test tiers.

GO      ?= go
VERSION ?= $(shell git describe --tags --always --dirty 2>/dev/null || echo dev)
# The service that `make release` releases alone. The default is to release everything.
SERVICE ?=
# Directories that `make run` processes. The default is two directories of the Go source tree.
ARGS    ?=
# Flags for `make bench`, such as --quick, --workloads=all or --help.
BENCH   ?=
# The broker that `make bench` measures: rabbitmq, artemis or pulsar. The default is builtin.
BROKER  ?=
# The number of dead letters that `make bench-incident` compares with 10,000.
DEAD_LETTERS ?= $(if $(filter --quick,$(BENCH)),100000,1000000)
# The number of messages in each measurement of `make bench-sdks`.
SDK_MESSAGES ?= $(if $(filter --quick,$(BENCH)),20000,100000)
# The minimum time for which each soak test repeats its faults.
SOAK    ?= 1m
# The time limit of one test package.
TIMEOUT ?= 29m
# Extra flags for `go test`, such as -v.
TESTFLAGS ?=
# Most suites of `make test-all` use the race detector, which needs a C compiler.
# RACE= disables it for all of them except test-race, and RACE=-race enables it for all.
RACE    ?= -race
# Set to "on" to also race-check the programs that the integration suites start. That makes them much slower.
RACE_PROGRAMS ?= off

# VCS stamping fails when the checkout belongs to another user, as it often does in a container.
export GOFLAGS := $(strip $(GOFLAGS) -buildvcs=false)
# By default, a race-enabled program sleeps for one second before it exits.
export GORACE := $(strip $(GORACE) atexit_sleep_ms=0)

MODULES  := test cmd/waybill internal $(patsubst %/go.mod,%,$(wildcard services/*/go.mod)) pkg
# This module is outside the workspace, so that Asynq and River are not dependencies of Waybill.
PEERS    := test/bench/peers
PATTERNS := $(patsubst %,./%/...,$(MODULES))
MAINS    := ./cmd/waybill $(patsubst %,./%,$(wildcard services/*/cmd/*))
LDFLAGS  := -X main.version=$(VERSION)
GOTEST    = $(GO) test -count=1 -vet=off -timeout $(TIMEOUT) $(TESTFLAGS)

comma := ,

LINT_VERSION := v2.15.0
LINT         := bin/golangci-lint-$(LINT_VERSION)

# Each suite is a list of `go test` commands. $(1) is the command with its tier's flags.
suite-chaos     = $(1) ./test/chaos -skip RabbitMQ
suite-cluster   = $(1) ./test/cluster && $(1) ./test/bench -run ClusterSystems
suite-saturation = $(1) ./test/cluster -run CPUSaturation
suite-scale     = $(1) ./test/scale
suite-rabbitmq  = $(1) -p 1 ./test/rabbitmq ./services/router/broker/brokertest/live && $(1) ./test/chaos -run RabbitMQ
suite-artemis   = $(1) ./test/artemis
suite-pulsar    = $(1) ./test/pulsar
suite-redis     = $(1) ./test/redis
suite-brokers   = $(1) ./test/brokers
suite-languages = $(1) ./test/polyglot
suite-contracts = $(1) ./test/alerts && $(1) ./test/protocol ./test/http -run 'AsyncAPI|OpenAPIFuzz'
# The code under test runs in the browser.
suite-console   = $(1) -race=false ./test/console
suite-stocknats = $(1) ./test/stocknats
suite-security  = $(1) ./test/conformance -run Secured && $(1) ./test/security -run Overload
suite-deploy    = $(1) ./test/deploy
# These tests mostly compile and type-check code, which is faster with fewer garbage collections.
suite-release   = GOGC=400 nice env $(1) -race=false ./test/release -skip TestMakeRelease
# The code under test runs in other processes, so the race detector would find nothing.
suite-skew      = $(1) -race=false ./test/skew
suite-builtin   = $(1) ./internal/ledger ./test/fault

# test-extended runs two stages. The cluster suite needs both cores, so it shares the first stage only with
# targets that have a low priority. The second stage starts with the longest suites.
STAGE_1     := test-cluster lint test-release
STAGE_2     := $(addprefix test-,race artemis rabbitmq brokers pulsar skew chaos security languages console scale redis stocknats contracts deploy)
EXTENDED    := $(STAGE_1) $(STAGE_2)
INTEGRATION := $(filter-out lint test-race,$(EXTENDED))
SOAK_PARTS  := $(addprefix soak-,builtin chaos saturation rabbitmq artemis pulsar contracts scale)
# Each of these parts applies at least 50 random faults to a new cluster.
SOAK_FAULTS := $(addprefix soak-faults-,1 2 3 4 5 6)
# These parts together kill each durable broker at least 200 times.
SOAK_KILLS  := soak-kills-builtin $(foreach broker,rabbitmq artemis pulsar,$(addprefix soak-kills-$(broker)-,1 2 3 4))
SOAK_ALL    := $(SOAK_PARTS) soak-rabbitmq-3 soak-rabbitmq-cluster soak-cluster soak-skew $(SOAK_FAULTS) $(SOAK_KILLS) soak-race soak-race-programs soak-race-suites-1 soak-race-suites-2 soak-release

.DEFAULT_GOAL := help
.PHONY: help build install release run run-cluster test test-all test-extended soak baseline bench bench-peers bench-incident bench-recovery bench-sdks vet fmt fmt-check tidy tidy-check clean \
	$(EXTENDED) $(SOAK_ALL)

help: ## List the targets
	@awk -F ':.*## ' '/^[a-z-]+:.*## / {printf "  make %-15s %s\n", $$1, $$2}' $(MAKEFILE_LIST)
	@printf '\nParts of test-all: %s\nParts of soak: %s\n' 'test $(EXTENDED)' '$(SOAK_ALL)'

build: ## Build every binary into bin/
	$(GO) build -ldflags '$(LDFLAGS)' -o bin/ $(MAINS)

install: ## Install every binary into GOBIN (by default ~/go/bin)
	$(GO) install -ldflags '$(LDFLAGS)' $(MAINS)

# VERSION must be given: its default, which describes the commit, is not passed on.
release: ## Build modules and archives into dist/ (VERSION=0.1.0, optionally SERVICE=router)
	@$(GO) run ./test/release -version '$(if $(filter file,$(origin VERSION)),,$(VERSION))' -service '$(SERVICE)'

run: ## Build bin/waybill and run the demo (ARGS="dir1 dir2" selects its input)
	$(GO) build -ldflags '$(LDFLAGS)' -o bin/ ./cmd/waybill
	@bin/waybill demo $(ARGS)

run-cluster: ## Run the demo on three local nodes and kill one of them halfway
	$(GO) build -ldflags '$(LDFLAGS)' -o bin/ ./cmd/waybill
	@bin/waybill demo --cluster $(ARGS)

# These tests mostly wait for timers, so more packages run at once than two cores would suggest.
# GOGC saves CPU time in the linker and the test binaries. test/harness/cache_inputs.go explains the tag.
test: ## Run the tests that need only Go (under 5 minutes once compiled)
	@start=$$(date +%s); result=PASS; GOGC=400 $(GOTEST) -tags uncached -p 4 $(PATTERNS) || result=FAIL; \
	printf '\n%s: make test took %d s (every module, builtin conformance, SDK, CLI, kill -9)\n' $$result $$(($$(date +%s) - start)); \
	printf 'Not run: %s\nRun one with `make NAME`, or all with `make test-all`. `make soak` has the long fault runs.\n' '$(EXTENDED)'; \
	[ $$result = PASS ]

test-all: test ## Run test, then test-extended
	@$(MAKE) --no-print-directory test-extended

# At most two suites run at once: a broker that is starved of CPU misses its heartbeats.
test-extended: ## Run lint, the race detector and the integration suites
	@$(call run-parts,STAGE_1 STAGE_2,2)

# The race detector makes a conformance run several times slower, so test-all race-checks only those on
# builtin, Artemis and Redis. It runs the following tests and suites without the detector, and soak runs
# them with it.
SLOW_UNDER_RACE    := '^(TestBuiltin_TwoInstances|TestSimulation)$$'
SOAK_RACE_SUITES_1 := test-rabbitmq test-brokers
SOAK_RACE_SUITES_2 := test-pulsar test-security
$(SOAK_RACE_SUITES_1) $(SOAK_RACE_SUITES_2): RACE =
# The tests of these packages start hundreds of programs. test-race leaves them to soak.
SOAK_RACE_PACKAGES := cmd/waybill/cli $(addprefix test/,bench chaos diagnosis examples fault)

test-race:
	$(GOTEST) -tags uncached -race -p 1 -skip $(SLOW_UNDER_RACE) $$($(GO) list $(PATTERNS) | grep -v $(patsubst %,-e '/%$$',$(SOAK_RACE_PACKAGES)))

# Only soak runs the tests whose names start with TestSoak. A suite's own -skip replaces this one.
$(INTEGRATION): test-%:
	$(call suite-$*,WAYBILL_RACE_PROGRAMS=$(RACE_PROGRAMS) $(GOTEST) -tags integration$(comma)uncached $(RACE) -skip ^TestSoak)

soak: ## Run the long fault tests, in parts of at most 30 minutes
	@$(call run-parts,SOAK_ALL,1)

SOAKTEST = WAYBILL_SOAK=$(SOAK) $(GOTEST) -tags integration -v

$(SOAK_PARTS): soak-%:
	$(call suite-$*,$(SOAKTEST))

soak-rabbitmq-3:
	@WAYBILL_RABBITMQ=3 $(MAKE) --no-print-directory test-rabbitmq

soak-rabbitmq-cluster:
	$(SOAKTEST) ./test/rabbitmq/cluster

soak-cluster:
	$(SOAKTEST) ./test/cluster -skip 'TestRandomFaults|CPUSaturation'

soak-skew:
	$(SOAKTEST) ./test/skew

$(SOAK_FAULTS):
	$(SOAKTEST) ./test/cluster -run TestRandomFaults

soak-kills-builtin:
	WAYBILL_KILLS=200 $(SOAKTEST) ./test/chaos -run TestMeshKill_NoLossOrDuplicates

$(filter soak-kills-rabbitmq-%,$(SOAK_KILLS)):
	WAYBILL_KILLS=50 $(SOAKTEST) ./test/chaos -run TestRabbitMQ_BrokerKill

$(filter soak-kills-artemis-%,$(SOAK_KILLS)):
	WAYBILL_KILLS=60 $(SOAKTEST) ./test/artemis -run TestBrokerKill

$(filter soak-kills-pulsar-%,$(SOAK_KILLS)):
	WAYBILL_KILLS=50 $(SOAKTEST) ./test/pulsar -run TestBrokerKill

soak-release:
	$(SOAKTEST) ./test/release -run TestMakeRelease

soak-race:
	$(GOTEST) -tags integration -race -run $(SLOW_UNDER_RACE) ./test/conformance ./internal/ledger
	@$(MAKE) --no-print-directory test-chaos RACE_PROGRAMS=on

soak-race-programs:
	$(GOTEST) -race -p 1 $(addprefix ./,$(SOAK_RACE_PACKAGES))

soak-race-suites-1 soak-race-suites-2: soak-race-suites-%:
	@$(MAKE) --no-print-directory -k $(SOAK_RACE_SUITES_$*) RACE=-race

# run-parts runs the targets that each of the variables $(1) lists, $(2) at a time and one variable after the
# other. It then prints the result and duration of each target, and repeats the first lines of each test failure.
run-parts = report=$$(mktemp -d); status=0; \
	$(foreach stage,$(1),$(MAKE) --no-print-directory -k -j$(2) REPORT="$$report" $(addprefix timed/,$($(stage))) || status=$$?;) \
	echo; paste - - - <"$$report/results"; awk -f test/failures.awk "$$report"/*.log; rm -r "$$report"; exit $$status

timed/%:
	@start=$$(date +%s); { $(MAKE) --no-print-directory $* 2>&1 && touch '$(REPORT)/$*.ok'; } | tee '$(REPORT)/$*.log'; \
	result=PASS; [ -e '$(REPORT)/$*.ok' ] || result=FAIL; \
	printf '%s  %-15s %4d s\n' $$result $* $$(($$(date +%s) - start)) >>'$(REPORT)/results'; [ $$result = PASS ]

# With these flags, `make bench` runs only bin/bench.
BENCH_ALONE = $(filter --help -h --workloads% --only% --peers%,$(BENCH))

bench: ## Measure throughput, latency and recovery (BROKER=rabbitmq|artemis|pulsar, BENCH=--quick|--workloads=all|--help)
	@$(GO) build -ldflags '$(LDFLAGS)' -o bin/bench ./test/bench
	@bin/bench $(if $(BROKER),--broker=$(BROKER)) $(BENCH)
	@$(if $(BROKER)$(BENCH_ALONE),,$(MAKE) --no-print-directory bench-incident >&2)
	@$(if $(BROKER)$(BENCH_ALONE),,$(MAKE) --no-print-directory bench-sdks >&2)
	@$(if $(BENCH_ALONE),,$(MAKE) --no-print-directory bench-recovery >&2)

bench-peers: ## Compare with Asynq on Redis and River on PostgreSQL (needs both servers)
	@cd $(PEERS) && GOWORK=off $(GO) build -o '$(CURDIR)/bin/bench-peers' .
	@$(MAKE) --no-print-directory bench BENCH='--peers=bin/bench-peers --only=publish-64 $(if $(filter --quick,$(BENCH)),,--for=5s) $(BENCH)'

bench-incident: ## Measure only the dead-letter tools, on Linux (DEAD_LETTERS=1000000)
	@$(GOTEST) -tags integration -bench Incident -benchtime 1x ./test/bench/incident -dead-letters $(DEAD_LETTERS)

bench-recovery: ## Measure only the recovery times and a cluster's longest stalls
	@$(GOTEST) -tags integration -bench 'Recovery/$(or $(BROKER),builtin)' -benchtime $(if $(filter --quick,$(BENCH)),1x,3x) ./test/bench/recovery
	@$(if $(BROKER),,$(GOTEST) -tags integration -bench Stall -benchtime 1x ./test/bench/recovery)

bench-sdks: ## Compare only the Python and TypeScript SDKs with raw JetStream clients (SDK_MESSAGES=100000)
	@$(GOTEST) -tags integration -bench SDKs -benchtime $(if $(filter --quick,$(BENCH)),1x,5x) ./test/bench/sdks -messages $(SDK_MESSAGES)

baseline: ## Make a commit the release that later changes must stay compatible with (VERSION=0.1.0, COMMIT=HEAD)
	@echo '$(if $(filter file,$(origin VERSION)),,$(VERSION))' | grep -Eqx '[0-9]+\.[0-9]+\.[0-9]+' || { echo 'name the release, as in: make baseline VERSION=0.1.0'; exit 2; }
	@commit=$$(git rev-parse --verify '$(or $(COMMIT),HEAD)^{commit}') && echo "$(VERSION) $$commit" | tee BASELINE
	$(GOTEST) -tags integration ./test/skew -run TestSavedData -update

lint: fmt-check tidy-check $(LINT) ## Check formatting, module files and the rules in .golangci.yaml
	@nice $(LINT) run --allow-parallel-runners $(PATTERNS)
	@cd $(PEERS) && GOWORK=off nice '$(CURDIR)/$(LINT)' run --allow-parallel-runners

vet: ## Run go vet (lint includes its checks)
	@$(GO) vet -tags integration $(PATTERNS)
	@cd $(PEERS) && GOWORK=off $(GO) vet

$(LINT):
	GOBIN=$(CURDIR)/bin nice $(GO) install github.com/golangci/golangci-lint/v2/cmd/golangci-lint@$(LINT_VERSION)
	@mv bin/golangci-lint $@

fmt: $(LINT) ## Format all code
	@$(LINT) fmt $(MODULES)

fmt-check:
	@unformatted=$$("$$($(GO) env GOROOT)/bin/gofmt" -l $(MODULES)); \
	if [ -n "$$unformatted" ]; then echo "not formatted (run make fmt):"; echo "$$unformatted"; exit 1; fi

# Downloading the whole module graph completes go.work.sum, so that no other go command adds to it.
tidy: ## Update go.mod, go.sum and go.work.sum after a change of dependencies
	@for module in $(MODULES) $(PEERS); do (cd $$module && GOWORK=off $(GO) mod tidy) || exit 1; done
	@$(GO) mod download all

# This check runs without the workspace, which would hide a requirement missing from a go.mod.
tidy-check:
	@for module in $(MODULES) $(PEERS); do (cd $$module && GOWORK=off nice $(GO) mod tidy -diff) || { echo "$$module is not tidy (run make tidy)"; exit 1; }; done

clean: ## Remove bin/ and dist/
	rm -rf bin dist
