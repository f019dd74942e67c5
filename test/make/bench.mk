# The benchmarks. docs/reference/benchmarks.md describes them.

# Flags for `make bench`, such as --quick, --workloads=all or --help.
BENCH   ?=
# The broker that `make bench` measures: rabbitmq, artemis or pulsar. The default is builtin.
BROKER  ?=
# The number of dead letters that `make bench-incident` compares with 10,000.
DEAD_LETTERS ?= $(if $(filter --quick,$(BENCH)),100000,1000000)
# The number of messages in each measurement of `make bench-sdks`.
SDK_MESSAGES ?= $(if $(filter --quick,$(BENCH)),20000,100000)

.PHONY: bin/bench-peers bench bench-brokers bench-peers bench-incident bench-results bench-history bench-recovery bench-sdks

COMPARED_SCENARIOS := pipeline,pipeline-delay,pipeline-cluster,jobs,publish-64,window-512,jobs-64k,queues-256,queues-many,topic-1,topic-10,fail-once,latency,redrive,lateness
COMPARED_SYSTEMS   := mesh-always,mesh-cluster,raw,raw-async,raw-cluster,file,asynq-always,asynq-everysec,river

# With these flags, `make bench` runs only bin/bench.
BENCH_ALONE = $(filter --help -h --workloads% --only% --peers%,$(BENCH))

bench: ## Measure throughput, latency and recovery (BROKER=rabbitmq|artemis|pulsar, BENCH=--quick|--workloads=all|--help)
	@$(GO) build -ldflags '$(LDFLAGS)' -o bin/bench ./test/bench
	@$(if $(BROKER),,$(MAKE) -s bin/bench-peers)
	@bin/bench $(if $(BROKER),--broker=$(BROKER)) $(BENCH)
	@$(if $(BROKER)$(BENCH_ALONE),,$(MAKE) bench-brokers BENCH='$(filter --quick,$(BENCH))' >&2)
	@$(if $(BROKER)$(BENCH_ALONE),,$(MAKE) bench-incident >&2)
	@$(if $(BROKER)$(BENCH_ALONE),,$(MAKE) bench-results >&2)
	@$(if $(BROKER)$(BENCH_ALONE),,$(MAKE) bench-sdks >&2)
	@$(if $(BROKER)$(BENCH_ALONE),,$(MAKE) bench-python bench-bullmq bench-relay >&2)
	@$(if $(BENCH_ALONE),,$(MAKE) bench-recovery >&2)

# The page of benchmarks publishes the output of this target, from one commit.
.PHONY: bench-comparisons
bench-comparisons: ## Measure every comparison with another system (45 to 75 minutes; needs Redis and PostgreSQL)
	@$(MAKE) bench BENCH='--peers=bin/bench-peers --only=$(COMPARED_SCENARIOS) --systems=$(COMPARED_SYSTEMS) --rounds=5'
	@$(MAKE) bench BENCH='--only=jobs --systems=raw-always,mesh-always'
	@for broker in rabbitmq artemis pulsar; do \
		$(MAKE) bench BROKER=$$broker BENCH='--only=pipeline,pipeline-1,first-result,jobs,latency --rounds=3' || exit; \
	done
	@$(MAKE) bench-celery bench-python bench-bullmq bench-engines bench-sdks

bin/bench-peers:
	@cd $(PEERS) && GOWORK=off $(GO) build -o '$(CURDIR)/$@' .

bench-brokers: ## Measure only the pipeline and short runs on RabbitMQ, Artemis and Pulsar
	@for broker in rabbitmq artemis pulsar; do $(MAKE) bench BROKER=$$broker BENCH='--workloads=pipeline-broker,first-result,short-runs $(BENCH)' || exit; done

bench-peers: ## Compare with Asynq on Redis and River on PostgreSQL (needs both servers)
	@$(MAKE) bench BENCH='--peers=bin/bench-peers --only=publish-64 $(if $(filter --quick,$(BENCH)),,--for=5s) $(BENCH)'

.PHONY: bench-bullmq
bench-peers: bench-bullmq
bench-bullmq: ## Compare only the TypeScript SDK with BullMQ on Redis
	@$(GOTEST) -tags integration -bench BullMQ ./test/bench/bullmq -benchtime $(if $(filter --quick,$(BENCH)),1x -for 500ms,5x)

bench-incident: ## Measure only the dead-letter tools, on Linux (DEAD_LETTERS=1000000)
	@$(GOTEST) -tags integration -bench Incident -benchtime 1x ./test/bench/incident -dead-letters $(DEAD_LETTERS)

PYTHON_BENCH = $(GOTEST) -tags integration ./test/bench/python -benchtime $(if $(filter --quick,$(BENCH)),1x -scale 0.5,5x)

.PHONY: bench-celery
bench-peers: bench-celery
bench-celery: ## Compare only the Python worker command with Celery on Redis
	@$(PYTHON_BENCH) -bench Celery

.PHONY: bench-engines
bench-peers: bench-engines
bench-engines: ## Compare only a Python fan-out with Restate and DBOS
	@$(GOTEST) -tags integration -bench Engines ./test/bench/engines -benchtime $(if $(filter --quick,$(BENCH)),1x -items 200,3x)

.PHONY: bench-python
bench-peers: bench-python
bench-python: ## Compare only Python and Django with Dramatiq, taskiq, Pydantic and plain jobs
	@$(PYTHON_BENCH) -bench 'Jobs|QueueOptions|Tracing|Enqueue|Codec|Processes'

.PHONY: bench-relay
bench-relay: ## Measure only the relay's grouped rows and starts (needs PostgreSQL)
	@$(GOTEST) -tags integration -bench Relay ./test/bench/relay -benchtime $(if $(filter --quick,$(BENCH)),1x -rows 5000 -starts 1000,5x)

bench-results: ## Measure only the cost of keeping and looking up results
	@$(GOTEST) -tags integration -bench Results -benchtime 1x ./test/bench/results -results $(if $(filter --quick,$(BENCH)),100000,1000000)

bench-history: ## Measure listings, reads and failovers with a million finished runs
	@$(GOTEST) -tags integration -bench History -benchtime 1x ./test/bench/history -runs $(if $(filter --quick,$(BENCH)),50000,1000000)

bench-recovery: ## Measure only the recovery times, a cluster's longest stalls and the cost of scrubbing
	@$(GOTEST) -tags integration -bench 'Recovery/$(or $(BROKER),builtin)' -benchtime $(if $(filter --quick,$(BENCH)),1x,3x) ./test/bench/recovery
	@$(if $(BROKER),,$(GOTEST) -tags integration -bench 'Stall|Scrub' -benchtime 1x ./test/bench/recovery)
	@$(if $(BROKER),,$(GOTEST) -tags integration -run '^$$' -bench 'Faults$(if $(filter --quick,$(BENCH)),/slow-disk/leader/after)' -benchtime 1x ./test/faults/cluster)

bench-sdks: ## Compare only the Python and TypeScript SDKs with raw JetStream clients (SDK_MESSAGES=100000)
	@$(GOTEST) -tags integration -bench SDKs -benchtime $(if $(filter --quick,$(BENCH)),1x,5x) ./test/bench/sdks -messages $(SDK_MESSAGES)
