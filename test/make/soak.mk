# The parts of `make soak`: the fault suites at full size, with a fresh seed. A part must take less than 30 minutes on
# two cores, so the longest runs are split into numbered parts.

# The minimum time for which each soak test repeats its faults.
SOAK ?= 1m
# The duration of soak-pipelines. It needs about ten minutes for a result.
SOAK_PIPELINES ?= 25m
# The duration of soak-overload.
SOAK_OVERLOAD ?= 20m

# Each of these parts applies at least 50 random faults to a new cluster.
SOAK_FAULTS := $(addprefix soak-faults-,1 2 3 4 5 6)
# The parts of each broker together kill it at least 200 times.
SOAK_KILLS_RABBITMQ := $(addprefix soak-kills-rabbitmq-,1 2 3 4)
SOAK_KILLS_ARTEMIS  := $(addprefix soak-kills-artemis-,1 2 3 4)
SOAK_KILLS_PULSAR   := $(addprefix soak-kills-pulsar-,1 2 3 4)
# soak-race-NAME repeats test-NAME under the race detector.
SOAK_RACE_SUITES := soak-race-rabbitmq soak-race-pulsar soak-race-brokers soak-race-security

SOAK_PARTS := soak-sim soak-builtin soak-chaos soak-cluster soak-saturation soak-skew soak-scale soak-contracts \
	soak-rabbitmq soak-rabbitmq-3 soak-rabbitmq-cluster soak-rabbitmq-hardened soak-artemis soak-pulsar \
	soak-power soak-damage soak-slow soak-overload soak-clock $(SOAK_FAULTS) \
	soak-kills-builtin $(SOAK_KILLS_RABBITMQ) $(SOAK_KILLS_ARTEMIS) $(SOAK_KILLS_PULSAR) \
	soak-race soak-race-chaos soak-race-programs $(SOAK_RACE_SUITES) soak-release soak-pipelines

SOAKTEST = $(SEED_ENV) WAYBILL_SOAK=$(SOAK) $(GOTEST) $(REQUIRE_TESTS) -tags integration,uncached -p 1 -v
SOAK_JOINS = WAYBILL_KILLS=50 $(SOAKTEST) ./test/brokers/mixed -run TestJoins_GiveExactSumsAcrossKills

.PHONY: soak list-soak $(SOAK_PARTS)

soak: ## Run the long fault tests with fresh seeds, in parts of at most 30 minutes
	@test/make/run-parts.sh $(SOAK_PARTS)

# The scheduled workflow starts one job for each name that this target prints.
list-soak:
	@echo $(SOAK_PARTS)

soak-sim:
	@$(MAKE) sim-search SEARCH=25m

soak-builtin:
	$(SOAKTEST) ./internal/storage/ledger ./test/faults/single

soak-pipelines:
	$(GO) build -ldflags '$(LDFLAGS)' -o bin/bench ./test/bench
	bin/bench soak --for=$(SOAK_PIPELINES)

soak-chaos:
	$(SOAKTEST) ./test/faults/chaos -skip RabbitMQ

soak-cluster:
	$(SOAKTEST) ./test/faults/cluster -skip 'TestSoakClock|TestRandomFaults|CPUSaturation|TestSoakSlow|TestSoakOverload'

soak-saturation:
	$(SOAKTEST) ./test/faults/cluster -run CPUSaturation

soak-slow:
	$(SOAKTEST) ./test/faults/cluster -run TestSoakSlow

soak-overload: override SOAK = $(SOAK_OVERLOAD)
soak-overload:
	$(SOAKTEST) ./test/faults/cluster -run TestSoakOverload

$(SOAK_FAULTS):
	$(SOAKTEST) ./test/faults/cluster -run TestRandomFaults

# These tests mount file systems, which needs root.
soak-power:
	$(SOAKTEST) ./test/faults/storage -run 'TestSoakPower|TestSoakFullDisk'

soak-clock:
	$(SOAKTEST) ./test/faults/cluster -run TestSoakClock

soak-damage:
	$(SOAKTEST) ./test/faults/storage -parallel 4 -run TestSoakDamageMatrix

soak-skew:
	$(SOAKTEST) ./test/deploy/skew

soak-scale:
	$(SOAKTEST) ./test/faults/scale

soak-contracts:
	$(SOAKTEST) ./test/operations/alerts ./test/api/protocol ./test/api/http

soak-rabbitmq:
	$(SOAKTEST) ./test/brokers/rabbitmq ./services/router/broker/brokertest/live -skip ^TestHardened
	$(SOAKTEST) ./test/faults/chaos -run RabbitMQ

soak-rabbitmq-hardened:
	$(SOAKTEST) ./test/brokers/rabbitmq -run ^TestHardened

soak-rabbitmq-3:
	@WAYBILL_RABBITMQ=3 $(MAKE) test-rabbitmq

soak-rabbitmq-cluster:
	$(SOAKTEST) ./test/brokers/rabbitmq/cluster
	$(SOAK_JOINS)/rabbitmq

# The soak-kills parts run the skipped test.
soak-artemis soak-pulsar: soak-%:
	$(SOAKTEST) ./test/brokers/$* -skip TestBrokerKill
	$(SOAK_JOINS)/$*

soak-kills-builtin:
	WAYBILL_KILLS=200 $(SOAKTEST) ./test/faults/chaos -run TestMeshKill_NoLossOrDuplicates
	$(SOAK_JOINS)/builtin

$(SOAK_KILLS_RABBITMQ):
	WAYBILL_KILLS=50 $(SOAKTEST) ./test/faults/chaos -run TestRabbitMQ_BrokerKill

$(SOAK_KILLS_ARTEMIS):
	WAYBILL_KILLS=60 $(SOAKTEST) ./test/brokers/artemis -run TestBrokerKill

$(SOAK_KILLS_PULSAR):
	WAYBILL_KILLS=50 $(SOAKTEST) ./test/brokers/pulsar -run TestBrokerKill

soak-race:
	$(SUITETEST) ./test/brokers/conformance -run TestBuiltin_TwoInstances
	$(SUITETEST) ./internal/storage/ledger -run '^TestSimulation$$'
	$(SUITETEST) ./test/bench -run TestClusterSystems

soak-race-chaos:
	@$(MAKE) test-chaos RACE_PROGRAMS=on

# soak-race runs the skipped test, without race-checking its three nodes.
soak-race-programs: RACE_PROGRAMS = on
soak-race-programs:
	$(SUITETEST) $(PROGRAM_PACKAGES) -skip TestClusterSystems

$(SOAK_RACE_SUITES): soak-race-%:
	@$(MAKE) test-$* RACE=-race

soak-release:
	$(SOAKTEST) ./tools/release -run TestMakeRelease
