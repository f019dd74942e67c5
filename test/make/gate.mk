# The gate: the stages that .ci/run runs after `make test`. They use fixed seeds. The whole gate must take less than
# 25 minutes on two cores.

GATE_STAGES := lint gate-sim gate-race gate-rabbitmq gate-artemis gate-pulsar gate-redis \
	gate-cluster gate-upgrade gate-sdks gate-console

# -short selects the core conformance cases and limits a fault test to one fault.
GATETEST = $(GOTEST) $(REQUIRE_TESTS) -tags integration,uncached -short $(CACHE_LINK)
# The tests of a service's top package run the whole service in one process. The others start goroutines that those tests
# do not reach. test-race has every package.
RACE_PACKAGES := $(SERVICES:%=./%) ./services/gateway/internal/httpapi ./services/gateway/internal/webhook \
	./services/router/broker/remote ./pkg/app ./pkg/client ./internal/nats/mesh ./internal/nats/natsserver \
	./internal/security/users ./internal/shard/lease ./internal/shard/shardhost ./internal/storage/ledger

.PHONY: gate list-gate $(GATE_STAGES)

gate: ## Run the stages of CI (under 25 minutes once compiled)
	@.ci/run

list-gate:
	@echo $(GATE_STAGES)

gate-sim:
	$(SIM_CASES) -short

gate-race:
	GOGC=400 $(GOTEST) -tags uncached -race $(CACHE_LINK) -p 2 -skip '^TestSimulation$$' $(RACE_PACKAGES)

# Separate commands keep a broker's tests from running in parallel.
gate-rabbitmq:
	$(GATETEST) ./test/brokers/rabbitmq -run 'TestDriver$$'
	$(GATETEST) ./test/brokers/rabbitmq -run 'TestConformance$$'
	$(GATETEST) ./test/faults/chaos -run TestRabbitMQ_BrokerKill

gate-artemis:
	$(GATETEST) ./test/brokers/artemis -run 'TestDriver$$'
	$(GATETEST) ./test/brokers/artemis -run 'TestConformance$$'
	$(GATETEST) ./test/brokers/artemis -run TestBrokerKill

gate-pulsar:
	$(GATETEST) ./test/brokers/pulsar -run 'TestDriver$$'
	$(GATETEST) ./test/brokers/pulsar -run 'TestConformance$$'
	$(GATETEST) ./test/brokers/pulsar -run TestBrokerKill

# These tests are not parallel. The scenarios include a kill of Redis.
gate-redis:
	$(GATETEST) ./test/brokers/redis -run 'TestDriver$$|TestConformance$$|TestRedis_Scenarios'

gate-cluster:
	$(GATETEST) -parallel 1 ./test/faults/cluster -run 'TestLeaderKill|TestSecuredCluster_UsersApplyToAllNodes'
	$(GATETEST) ./test/faults/storage -run TestRunningLeader

gate-upgrade:
	$(GATETEST) -parallel 1 ./test/deploy/skew -run 'TestServices_WorkInEveryMix|TestFixtures|TestPatches'
	$(GATETEST) ./test/deploy/skew -run TestSavedData
	$(GATETEST) ./test/api/polyglot -run TestReleased
	$(GATETEST) ./tools/release -run TestAPI_

gate-sdks:
	$(GATETEST) -parallel 1 ./test/api/polyglot -run 'TestPython_Passes|TestTypeScript_Passes'
	$(GATETEST) -parallel 1 ./test/api/polyglot -run 'TestPublish_AppliesOptions|TestPublishMany|TestWorker_ReportsOutcomes|TestTopic|TestFunction'

gate-console:
	$(GATETEST) -parallel 1 ./test/operations/console -run 'TestDrill|TestHostileMessages|TestLogin|TestConsistency'
