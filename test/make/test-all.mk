# The parts of `make test-all`: every suite at its ordinary size, with a fresh seed. A part must take less than
# 30 minutes on two cores.

# Most suites use the race detector, which needs a C compiler. RACE= disables it for all parts except test-race and
# test-race-suites. RACE=-race enables it for the suites that run without it by default.
RACE ?= -race
# Set to "on" to also race-check the programs that the suites start. That makes them much slower.
RACE_PROGRAMS ?= off
# The duration of `make sim-search`.
SEARCH ?= 2m

TEST_ALL_PARTS := test lint test-other test-race test-race-suites test-sim test-chaos test-cluster test-storage \
	test-skew test-scale test-rabbitmq test-artemis test-pulsar test-redis test-older-brokers test-brokers test-stocknats \
	test-security test-languages test-relay test-console test-contracts test-deploy test-release test-archives test-docs

# Other targets name these packages and run all of their tests. test-other runs every other package.
NAMED_PACKAGES := ./tools/release ./test/deploy ./test/docs/site \
	$(addprefix ./test/api/,http polyglot protocol relay) \
	$(addprefix ./test/brokers/,artemis conformance live mixed pulsar rabbitmq rabbitmq/cluster redis) \
	$(addprefix ./test/deploy/,kubernetes skew stocknats) \
	$(addprefix ./test/faults/,chaos cluster scale storage) \
	$(addprefix ./test/operations/,alerts console security)
ALL_PACKAGES   = $(patsubst github.com/waybill-mq/waybill/%,./%,$(shell $(GO) list -e -tags integration $(PATTERNS)))
OTHER_PACKAGES = $(filter-out $(NAMED_PACKAGES),$(ALL_PACKAGES))
# The tests of these packages start hundreds of programs, so test-race omits them. test-race-suites covers the programs.
PROGRAM_PACKAGES := ./cmd/waybill/internal/cli ./test/bench ./test/operations/diagnosis ./test/api/examples ./test/faults/single

SUITETEST = $(SEED_ENV) WAYBILL_RACE_PROGRAMS=$(RACE_PROGRAMS) $(GOTEST) $(REQUIRE_TESTS) -tags integration,uncached -p 1 $(RACE)

.PHONY: test-all list-test-all sim-search $(TEST_ALL_PARTS)

test-all: ## Run every suite with fresh seeds, in parts of at most 30 minutes
	@test/make/run-parts.sh $(TEST_ALL_PARTS)

# The scheduled workflow starts one job for each name that this target prints.
list-test-all:
	@echo $(TEST_ALL_PARTS)

# These suites are several times slower under the race detector. test-race and test-race-suites race-check a selection.
test-other test-rabbitmq test-pulsar test-older-brokers test-brokers test-security: RACE =
# The code under test runs in a browser or in other programs, so the race detector would find nothing.
test-console test-docs test-release test-archives test-skew test-storage: RACE =

test-other:
	$(SUITETEST) $(OTHER_PACKAGES)

test-race: RACE_PROGRAMS = on
test-race:
	$(SUITETEST) -race -skip '^TestSimulation$$' $(filter-out $(PROGRAM_PACKAGES),$(OTHER_PACKAGES))
	$(SEED_ENV) $(GOTEST) -tags uncached -p 1 -race ./test/brokers/conformance ./test/api/http ./test/api/protocol ./test/operations/security

# -short selects the core conformance cases.
test-race-suites:
	$(SUITETEST) -race ./test/brokers/conformance -run TestBuiltin_TwoInstances
	$(SUITETEST) -race ./internal/storage/ledger -run '^TestSimulation$$'
	$(SUITETEST) -race -short ./test/brokers/rabbitmq ./test/brokers/pulsar -run 'TestDriver$$|TestConformance$$'
	@$(SEED_ENV) $(MAKE) test-chaos RACE=-race RACE_PROGRAMS=on

test-sim: ## Run the whole mesh under fake time, then search for faults (SEARCH=2m)
	$(SEED_ENV) $(SIM_CASES)
	@$(SEED_ENV) $(MAKE) sim-search

sim-search:
	$(SEED_ENV) $(SIMTEST) $(REQUIRE_TESTS) -timeout 0 -v -run TestSearch -search $(SEARCH)

test-chaos:
	$(SUITETEST) ./test/faults/chaos -skip RabbitMQ

test-cluster:
	$(SUITETEST) ./test/faults/cluster -skip ^TestSoak

test-storage:
	$(SUITETEST) ./test/faults/storage -skip ^TestSoak

test-skew:
	$(SUITETEST) ./test/deploy/skew -skip ^TestSoak

test-scale:
	$(SUITETEST) ./test/faults/scale -skip ^TestSoak

test-rabbitmq:
	$(SUITETEST) ./test/brokers/rabbitmq ./test/brokers/live -skip ^TestSoak
	$(SUITETEST) ./test/faults/chaos -run RabbitMQ

test-artemis:
	$(SUITETEST) ./test/brokers/artemis -skip ^TestSoak

test-pulsar:
	$(SUITETEST) ./test/brokers/pulsar -skip ^TestSoak

test-redis:
	$(SUITETEST) ./test/brokers/redis

test-older-brokers:
	WAYBILL_ARTEMIS=2.44 $(SUITETEST) ./test/brokers/artemis -run 'TestDriver|TestConformance$$|TestArtemis_Scenarios|TestVersion|TestFrameLimit'
	WAYBILL_PULSAR=4 $(SUITETEST) ./test/brokers/pulsar -run 'TestDriver|TestConformance$$|TestPulsar_Scenarios|TestVersion|Limit_'
	WAYBILL_REDIS=7 $(SUITETEST) ./test/brokers/redis

test-brokers:
	$(SUITETEST) ./test/brokers/mixed

test-stocknats:
	$(SUITETEST) ./test/deploy/stocknats

# test-race-suites runs the skipped test.
test-security:
	$(SUITETEST) ./test/brokers/conformance ./test/operations/security -skip TestBuiltin_TwoInstances

# test-release runs the skipped test.
test-languages:
	$(SUITETEST) ./test/api/polyglot -skip ^TestInstall_

test-relay:
	$(SUITETEST) ./test/api/relay

test-console:
	$(SUITETEST) ./test/operations/console

test-docs:
	$(SUITETEST) ./test/docs/site

test-contracts:
	$(SUITETEST) ./test/operations/alerts ./test/api/protocol ./test/api/http

test-deploy:
	$(SUITETEST) ./test/deploy

# These tests mostly compile code, which is faster with fewer garbage collections. test-archives runs the skipped tests.
test-release test-archives: export GOGC = 400
test-release:
	$(SUITETEST) ./tools/release -skip TestMakeRelease
	$(SUITETEST) ./test/api/polyglot -run ^TestInstall_

test-archives:
	$(SUITETEST) ./tools/release -run TestMakeRelease
