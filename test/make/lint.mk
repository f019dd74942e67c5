# The formatters, linters and type checkers of all languages. No test suite repeats these checks.
#
# A new file is checked by default. Files that have never been checked are exempt, and are listed in ruff.toml, in
# biome.jsonc and below. To have one checked, delete it from its list.

LINT_PARTS := lint-shell lint-js lint-python lint-go

SHELLCHECK_EXEMPT := .ci/run $(addprefix deploy/,build-images.sh notices.sh) \
	$(addprefix deploy/brokers/,artemis.sh lib.sh pulsar.sh rabbitmq.sh redis.sh) \
	$(addprefix test/make/,cache-link.sh process-per-test.sh require-tests.sh run-parts.sh)
MYPY_EXEMPT := examples/orders/charge.py examples/tutorial/python/job.py $(addprefix examples/shop/,manage.py test_shop.py) \
	$(addprefix examples/shop/shop/,__init__.py models.py settings.py tasks.py urls.py) \
	$(addprefix examples/shop/shop/migrations/,__init__.py 0001_initial.py)

# renovate: github.com/golangci/golangci-lint/v2
GOLANGCI_VERSION := v2.16.0
SHELLCHECK_VERSION := 0.11.0
# The TypeScript programs of the tests import these packages. sdk/typescript/package.json has Biome, tsc and the others.
LINT_NPM := @nats-io/jetstream@3.5.0 @types/pg@8.23.1 bullmq@6.9.14

# All checkouts share the installations. The name of each changes with the versions in it.
LINT_CACHE     := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/waybill-tests
GOLANGCI       := $(LINT_CACHE)/golangci-lint-$(GOLANGCI_VERSION)/golangci-lint
SHELLCHECK_DIR := $(LINT_CACHE)/shellcheck-$(SHELLCHECK_VERSION)
LINT_PYTHON    := $(LINT_CACHE)/lint-python-$(firstword $(shell cat .python-version test/make/lint-requirements.txt | cksum))
LINT_NODE      := $(LINT_CACHE)/lint-node-$(firstword $(shell echo $(LINT_NPM) | cat - sdk/typescript/package.json | cksum))

# find-tool returns the path of the command $1 in PATH, or else in the directory $2.
find-tool  = $(or $(shell command -v $1),$2/$1)
SHELLCHECK = $(call find-tool,shellcheck,$(SHELLCHECK_DIR)/bin)
BIOME      = $(call find-tool,biome,$(LINT_NODE)/node_modules/.bin)
TSC        = $(call find-tool,tsc,$(LINT_NODE)/node_modules/.bin)
RUFF       = RUFF_NO_CACHE=true $(call find-tool,ruff,$(LINT_PYTHON)/bin)
MYPY       = $(call find-tool,mypy,$(LINT_PYTHON)/bin) --config-file sdk/python/pyproject.toml \
	--python-executable $(LINT_PYTHON)/bin/python --cache-dir $(LINT_PYTHON)/cache

# list-files returns the files that match the patterns $1, including those that are not committed yet.
list-files = $(wildcard $(shell git ls-files --cached --others --exclude-standard $1))
# A shell script has the extension .sh, or names a shell in its first line.
SHELL_SCRIPTS  = $(call list-files,'*.sh') $(shell git grep --untracked -InE '^.!/.*[/ ](ba)?sh( |$$)' | sed -n 's/^\([^:]*\):1:.*/\1/p')
TYPED_EXAMPLES = $(filter-out $(MYPY_EXEMPT),$(call list-files,'examples/*.py'))

.PHONY: lint $(LINT_PARTS) fmt fmt-go fmt-check

lint: ## Check the formatting, lint rules and types of all languages (also needs Python 3.14 and Node.js 26)
	@$(MAKE) --keep-going $(LINT_PARTS)

lint-go: fmt-check tidy-check $(GOLANGCI) ## Check the Go code: formatting, module files and the rules in .golangci.yaml
	@$(GOLANGCI) run --allow-parallel-runners $(PATTERNS)
	@cd $(PEERS) && GOWORK=off $(GOLANGCI) run --allow-parallel-runners

# With PYTHONPATH, mypy treats the SDK as an installed package, whose types count only if it has the file py.typed.
# The examples are checked separately, because their modules have the same names.
lint-python: $(LINT_PYTHON)/complete ## Check the Python code with Ruff and mypy
	@$(RUFF) format --check
	@$(RUFF) check
	@$(MYPY) sdk/python/src/waybill sdk/python/tests/typing_cases.py
	@PYTHONPATH=sdk/python/src $(MYPY) --command "$$(sed -n '/^```python/,/^```$$/{/^```/!p;}' sdk/python/README.md)"
	@$(foreach example,$(sort $(dir $(TYPED_EXAMPLES))),PYTHONPATH=sdk/python/src $(MYPY) $(filter $(example)%,$(TYPED_EXAMPLES)) &&) true

lint-js: $(LINT_NODE)/complete ## Check the TypeScript and JavaScript code, including the console, with Biome and tsc
	@$(BIOME) check --error-on-warnings
	@test/make/check-types.sh $(TSC) $(LINT_NODE)/node_modules

lint-shell: $(filter $(SHELLCHECK_DIR)/%,$(SHELLCHECK)) ## Check the shell scripts with ShellCheck
	@$(SHELLCHECK) --external-sources $(filter-out $(SHELLCHECK_EXEMPT),$(sort $(SHELL_SCRIPTS)))

fmt: fmt-go $(LINT_PYTHON)/complete $(LINT_NODE)/complete ## Format all code (fmt-go formats only the Go code)
	@$(RUFF) format
	@$(BIOME) check --write --linter-enabled=false

fmt-go: $(GOLANGCI)
	@$(GOLANGCI) fmt $(MODULES)

fmt-check:
	@unformatted=$$("$$($(GO) env GOROOT)/bin/gofmt" -l $(MODULES)); \
	if [ -n "$$unformatted" ]; then echo "not formatted (run make fmt-go):"; echo "$$unformatted"; exit 1; fi

$(GOLANGCI):
	GOBIN=$(@D) $(GO) install github.com/golangci/golangci-lint/v2/cmd/golangci-lint@$(GOLANGCI_VERSION)

$(SHELLCHECK_DIR)/bin/shellcheck:
	micromamba create --yes --quiet --prefix '$(SHELLCHECK_DIR)' --channel conda-forge shellcheck=$(SHELLCHECK_VERSION) || \
	{ echo 'failed to install shellcheck; install it yourself and put it in PATH'; exit 1; }

$(LINT_PYTHON)/complete:
	python$$(cat .python-version) -m venv --clear '$(@D)'
	'$(@D)/bin/pip' install --quiet --disable-pip-version-check --no-compile --requirement test/make/lint-requirements.txt
	touch '$@'

$(LINT_NODE)/complete:
	mkdir -p '$(@D)' && cp sdk/typescript/package.json '$(@D)'
	npm install --prefix '$(@D)' --ignore-scripts --no-audit --no-fund --no-save --loglevel=error $(LINT_NPM)
	touch '$@'
