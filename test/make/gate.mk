# The gate: the stages that .ci/run runs after `make test`. They use fixed seeds. The whole gate must take less than
# 25 minutes on two cores.

GATE_STAGES := lint gate-sim gate-race gate-rabbitmq gate-artemis gate-pulsar gate-redis \
	gate-cluster gate-upgrade gate-sdks gate-console

# -short selects the core conformance cases and limits a fault test to one fault.
GATETEST = $(GOTEST) $(REQUIRE_TESTS) -tags integration,uncached -short $(CACHE_LINK)
RACE_PACKAGES := ./pkg/... ./internal/... $(SERVICES:%=./%/...)

.PHONY: gate list-gate $(GATE_STAGES)

gate: ## Run the stages of CI (under 25 minutes once compiled)
	@.ci/run

list-gate:
	@echo $(GATE_STAGES)

# The simulation uses one core and does not depend on timing, so the other core compiles the packages of gate-race.
gate-sim:
	GOGC=400 $(GO) build -tags uncached -race $(RACE_PACKAGES) & $(SIMTEST) -short -skip TestSearch; status=$$?; wait; exit $$status

gate-race:
	GOGC=400 $(GOTEST) -tags uncached -race -p 2 -skip '^TestSimulation$$' $(RACE_PACKAGES)

# Separate commands keep a broker's tests from running in parallel.
gate-rabbitmq:
	$(GATETEST) ./test/rabbitmq -run 'TestDriver$$'
	$(GATETEST) ./test/rabbitmq -run 'TestConformance$$'
	$(GATETEST) ./test/chaos -run TestRabbitMQ_BrokerKill

gate-artemis:
	$(GATETEST) ./test/artemis -run 'TestDriver$$'
	$(GATETEST) ./test/artemis -run 'TestConformance$$'
	$(GATETEST) ./test/artemis -run TestBrokerKill

gate-pulsar:
	$(GATETEST) ./test/pulsar -run 'TestDriver$$'
	$(GATETEST) ./test/pulsar -run 'TestConformance$$'
	$(GATETEST) ./test/pulsar -run TestBrokerKill

# These tests are not parallel. The scenarios include a kill of Redis.
gate-redis:
	$(GATETEST) ./test/redis -run 'TestDriver$$|TestConformance$$|TestRedis_Scenarios'

gate-cluster:
	$(GATETEST) -parallel 1 ./test/cluster -run 'TestLeaderKill|TestSecuredCluster_UsersApplyToAllNodes'
	$(GATETEST) ./test/storage -run TestRunningLeader

gate-upgrade:
	$(GATETEST) -parallel 1 ./test/skew -run 'TestServices_WorkInEveryMix|TestSavedData|TestFixtures|TestPatches'
	$(GATETEST) ./tools/release -run TestAPI_

gate-sdks:
	$(GATETEST) -parallel 1 ./test/polyglot -run 'TestPython_Passes|TestTypeScript_Passes'
	$(GATETEST) -parallel 1 ./test/polyglot -run 'TestPublish_AppliesOptions|TestPublishMany|TestWorker_ReportsOutcomes|TestTopic|TestFunction'

gate-console:
	$(GATETEST) -parallel 1 ./test/console -run 'TestDrill|TestHostileMessages|TestLogin'
