# The parts of `make test-all`: every suite at its ordinary size, with a fresh seed. A part must take less than
# 30 minutes on two cores.

# Most suites use the race detector, which needs a C compiler. RACE= disables it for all parts except test-race, and
# RACE=-race enables it for the suites that run without it by default.
RACE ?= -race
# Set to "on" to also race-check the programs that the suites start. That makes them much slower.
RACE_PROGRAMS ?= off
# The duration of `make sim-search`.
SEARCH ?= 2m

TEST_ALL_PARTS := test lint test-other test-race test-sim test-chaos test-cluster test-storage test-skew test-scale \
	test-rabbitmq test-artemis test-pulsar test-redis test-brokers test-stocknats test-security \
	test-languages test-relay test-console test-contracts test-deploy test-release test-docs

# Other targets name these packages and run all of their tests. test-other runs every other package.
NAMED_PACKAGES := ./services/router/broker/brokertest/live ./tools/release $(addprefix ./test/,alerts artemis brokers chaos cluster \
	conformance console deploy http kubernetes polyglot protocol pulsar rabbitmq rabbitmq/cluster redis relay scale \
	security site skew stocknats storage)
ALL_PACKAGES   = $(patsubst github.com/waybill-mq/waybill/%,./%,$(shell $(GO) list -e -tags integration $(PATTERNS)))
OTHER_PACKAGES = $(filter-out $(NAMED_PACKAGES),$(ALL_PACKAGES))
# The tests of these packages start hundreds of programs, so test-race leaves them to soak-race-programs.
PROGRAM_PACKAGES := ./cmd/waybill/internal/cli ./test/bench ./test/diagnosis ./test/examples ./test/fault

SUITETEST = $(SEED_ENV) WAYBILL_RACE_PROGRAMS=$(RACE_PROGRAMS) $(GOTEST) $(REQUIRE_TESTS) -tags integration,uncached -p 1 $(RACE)

.PHONY: test-all list-test-all sim-search $(TEST_ALL_PARTS)

test-all: ## Run every suite with fresh seeds, in parts of at most 30 minutes
	@test/make/run-parts.sh $(TEST_ALL_PARTS)

# The scheduled workflow starts one job for each name that this target prints.
list-test-all:
	@echo $(TEST_ALL_PARTS)

# These suites are several times slower under the race detector. test-race and the soak-race parts race-check them.
test-other test-rabbitmq test-pulsar test-brokers test-security: RACE =
# The code under test runs in a browser or in other programs, so the race detector would find nothing.
test-console test-docs test-release test-skew test-storage: RACE =

test-other:
	$(SUITETEST) $(OTHER_PACKAGES)

test-race: RACE_PROGRAMS = on
test-race:
	$(SUITETEST) -race -skip '^TestSimulation$$' $(filter-out $(PROGRAM_PACKAGES),$(OTHER_PACKAGES))
	$(SEED_ENV) $(GOTEST) -tags uncached -p 1 -race ./test/conformance ./test/http ./test/protocol ./test/security

test-sim: ## Run the whole mesh under fake time, then search for faults (SEARCH=2m)
	$(SEED_ENV) $(SIMTEST) -timeout $(TIMEOUT) -skip TestSearch
	@$(SEED_ENV) $(MAKE) sim-search

sim-search:
	$(SEED_ENV) $(SIMTEST) $(REQUIRE_TESTS) -timeout 0 -v -run TestSearch -search $(SEARCH)

test-chaos:
	$(SUITETEST) ./test/chaos -skip RabbitMQ

test-cluster:
	$(SUITETEST) ./test/cluster -skip ^TestSoak

test-storage:
	$(SUITETEST) ./test/storage -parallel 2 -skip ^TestSoak

test-skew:
	$(SUITETEST) ./test/skew -skip ^TestSoak

test-scale:
	$(SUITETEST) ./test/scale -skip ^TestSoak

test-rabbitmq:
	$(SUITETEST) ./test/rabbitmq ./services/router/broker/brokertest/live -skip ^TestSoak
	$(SUITETEST) ./test/chaos -run RabbitMQ

test-artemis:
	$(SUITETEST) ./test/artemis -skip ^TestSoak

test-pulsar:
	$(SUITETEST) ./test/pulsar -skip ^TestSoak

test-redis:
	$(SUITETEST) ./test/redis

test-brokers:
	$(SUITETEST) ./test/brokers

test-stocknats:
	$(SUITETEST) ./test/stocknats

# soak-race runs the skipped test.
test-security:
	$(SUITETEST) ./test/conformance ./test/security -skip TestBuiltin_TwoInstances

test-languages:
	$(SUITETEST) ./test/polyglot

test-relay:
	$(SUITETEST) ./test/relay

test-console:
	$(SUITETEST) ./test/console

test-docs:
	$(SUITETEST) ./test/site

test-contracts:
	$(SUITETEST) ./test/alerts ./test/protocol ./test/http

test-deploy:
	$(SUITETEST) ./test/deploy

# These tests mostly compile code, which is faster with fewer garbage collections. soak-release runs the skipped tests.
test-release: export GOGC = 400
test-release:
	$(SUITETEST) ./tools/release -skip TestMakeRelease
