# The parts of `make soak`: the tests that only the soak runs, and the tests that grow with WAYBILL_SOAK. A part does
# not rerun the other tests of its suite, which `make test-all` covers.
#
# There are at most 12 parts. On two cores, each must take less than 30 minutes, and all together less than four hours.
# docs/development/testing.md lists the budget of each part. Use REPEAT for more faults, instead of adding parts.

# The number of times that each part runs. Each run has a fresh seed, unless WAYBILL_SEED is set.
REPEAT ?= 1
# The minimum time for which each soak test repeats its faults.
SOAK ?= 1m
# The minimum number of kills of each broker under load. The builtin broker and Artemis get at least 60.
SOAK_KILLS ?= 25
# The duration of the random search in soak-sim.
SOAK_SEARCH ?= 10m
# The time after which soak-degraded begins no further generated case. A case takes one to three minutes.
SOAK_FAULTS ?= 8m
# The duration of the overload in soak-overload.
SOAK_OVERLOAD ?= 10m
# The duration of the pipeline load in soak-scale. It needs about ten minutes for a result.
SOAK_PIPELINES ?= 14m

SOAK_PARTS := soak-sim soak-builtin soak-cluster soak-degraded soak-overload soak-storage soak-scale soak-leftovers \
	soak-rabbitmq soak-rabbitmq-setups soak-artemis soak-pulsar

SOAKTEST   = $(SEED_ENV) WAYBILL_SOAK=$(SOAK) $(GOTEST) $(REQUIRE_TESTS) -tags integration,uncached -p 1 -v
KILLTEST   = WAYBILL_KILLS=$(SOAK_KILLS) $(SOAKTEST)
SOAK_JOINS = WAYBILL_KILLS=50 $(SOAKTEST) ./test/brokers/mixed -run TestJoins_GiveExactSumsAcrossKills
SOAK_LOSS  = WAYBILL_KILLS=20 $(SOAKTEST) ./test/brokers/mixed -run TestRuns_SurviveDeletedQueuesAndKills
# The package of each durable external broker has these tests.
SOAK_BROKER_TESTS := TestDriver|TestConformance_MeshDelay|TestLargeHeadOfLine|TestRedriveTask

.PHONY: soak list-soak $(SOAK_PARTS)

soak: ## Run the long fault tests with fresh seeds, in four hours (REPEAT=4 runs each part four times)
	@[ '$(REPEAT)' -ge 1 ] 2>/dev/null || { echo 'invalid REPEAT "$(REPEAT)": use a positive number'; exit 2; }
	@test/make/run-parts.sh $(foreach repetition,$(shell seq '$(REPEAT)' 2>/dev/null),$(SOAK_PARTS))

# The scheduled workflow starts one job for each repetition of each name that this target prints.
list-soak:
	@echo $(SOAK_PARTS)

soak-sim:
	$(SOAKTEST) ./internal/storage/ledger -run '^TestSimulation$$'
	$(SOAKTEST) ./internal/nats/node -run ^TestSimulation -runs 100
	@$(SEED_ENV) $(MAKE) sim-search SEARCH=$(SOAK_SEARCH)

soak-builtin:
	$(KILLTEST) ./test/faults/chaos -run 'TestMeshKill_NoLossOrDuplicates|TestInstanceKill|TestFIFO|TestJobGroups|TestRedriveTask'
	$(SOAK_JOINS)/builtin
	$(SOAKTEST) ./test/faults/single -run TestIdleMesh
	$(SOAKTEST) ./test/api/http -run TestOpenAPIFuzz
	$(SOAKTEST) ./test/deploy/skew -run ^TestSoak

soak-cluster:
	$(SOAKTEST) ./test/faults/cluster -run TestRandomFaults
	$(SOAKTEST) ./test/faults/cluster -run 'TestSeparateServices|TestPlannedStop_IsInvisible|TestSchedules|TestBackup_UnderLoad'

# The first command mounts file systems, which needs root.
soak-degraded:
	$(subst WAYBILL_SOAK=$(SOAK),WAYBILL_SOAK=$(SOAK_FAULTS),$(SOAKTEST)) ./test/faults/cluster -run TestSoakFaults
	$(SOAKTEST) ./test/faults/cluster -run 'TestSoakSlow|TestSoakHungDisk|TestSoakClock'
	$(SOAKTEST) ./test/faults/scale -run TestFullBacklog

soak-overload: override SOAK = $(SOAK_OVERLOAD)
soak-overload:
	$(SOAKTEST) ./test/faults/cluster -run TestSoakFailover
	$(SOAKTEST) ./test/faults/cluster -run TestSoakOverload

# The second command mounts file systems, which needs root.
soak-storage:
	$(SOAKTEST) ./test/faults/storage -parallel 4 -run TestSoakDamageMatrix
	$(SOAKTEST) ./test/faults/storage -run 'TestSoakPower|TestSoakFullDisk'

soak-scale:
	$(SOAKTEST) ./test/faults/scale -skip TestFullBacklog
	$(GO) build -ldflags '$(LDFLAGS)' -o bin/bench ./test/bench
	bin/bench soak --for=$(SOAK_PIPELINES)

soak-leftovers:
	WAYBILL_KILLS=20 $(SOAKTEST) ./test/brokers/mixed -run TestShortRuns_LeaveNothingOnBrokerAcrossKills
	$(SOAK_LOSS)/pulsar

soak-rabbitmq:
	$(SOAKTEST) ./test/brokers/rabbitmq -run '^TestSoak|$(SOAK_BROKER_TESTS)'
	$(KILLTEST) ./test/faults/chaos -run 'TestRabbitMQ_BrokerKill|TestRabbitMQMeshDelay'
	$(SOAK_JOINS)/rabbitmq
	$(SOAK_LOSS)/rabbitmq

soak-rabbitmq-setups: RACE =
soak-rabbitmq-setups:
	$(SOAKTEST) ./test/brokers/rabbitmq/cluster
	$(SOAKTEST) ./test/brokers/rabbitmq -run TestHardened
	WAYBILL_RABBITMQ=3 $(SUITETEST) ./test/brokers/rabbitmq -run 'TestServer|TestDriver|TestConformance$$|TestRabbit_Scenarios|TestTopology|TestDeliveryLimit'

soak-artemis:
	$(SOAKTEST) ./test/brokers/artemis -run '^TestSoak|$(SOAK_BROKER_TESTS)|TestHardened|TestConnectionCut_Repeated'
	$(KILLTEST) ./test/brokers/artemis -run TestBrokerKill
	$(SOAK_JOINS)/artemis
	$(SOAK_LOSS)/artemis

soak-pulsar:
	$(SOAKTEST) ./test/brokers/pulsar -run '$(SOAK_BROKER_TESTS)|TestHardened|TestBackpressure|TestMeshKill|TestServiceKill'
	$(KILLTEST) ./test/brokers/pulsar -run TestBrokerKill
	$(SOAK_JOINS)/pulsar
