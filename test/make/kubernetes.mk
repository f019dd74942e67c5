# This suite needs a cluster, so it belongs to no tier. docs/development/testing.md describes its KUBE_* variables.

.PHONY: test-kubernetes

test-kubernetes: TIMEOUT = 60m
test-kubernetes: ## Install the Helm chart in a disposable cluster, and disrupt its nodes (KUBE_CONTEXT=NAME)
	@test -n "$$KUBE_CONTEXT" || { echo 'KUBE_CONTEXT is not set: name a disposable cluster (see docs/development/testing.md)'; exit 2; }
	$(GO) build -ldflags '$(LDFLAGS)' -o bin/ ./cmd/waybill
	PATH="$(CURDIR)/bin:$$PATH" $(GOTEST) $(REQUIRE_TESTS) -tags integration -v ./test/deploy/kubernetes
