# The documentation site. test/docs/site/hooks.py adapts the pages, and docs/development/testing.md#documentation-site
# explains why.

# The directory that `make docs` replaces with the site.
SITE ?= site

# TypeDoc needs the compiler API of TypeScript 6, which replaces the SDK's compiler in this installation only.
DOCS_NPM   := typedoc@0.28.20 typedoc-plugin-markdown@4.14.2 typescript@6.0.3 mermaid@13.0.0
DOCS_KEY   := $(firstword $(shell echo $(DOCS_NPM) | cat - .python-version test/docs/site/requirements.txt sdk/typescript/package.json | cksum))
DOCS_TOOLS := $(or $(XDG_CACHE_HOME),$(HOME)/.cache)/waybill-tests/docs-$(DOCS_KEY)

.PHONY: docs

docs: $(DOCS_TOOLS)/complete ## Build the documentation site into site/ (needs Python 3.14 and Node.js 26)
	DOCS_TOOLS='$(DOCS_TOOLS)' PYTHONDONTWRITEBYTECODE=1 '$(DOCS_TOOLS)/bin/mkdocs' build --strict -f test/docs/site/mkdocs.yml -d '$(abspath $(SITE))'
	@echo 'To read it, run: python3 -m http.server --bind 127.0.0.1 --directory $(SITE) 8080'

# TypeDoc compiles the TypeScript SDK, so it also needs the SDK's dependencies.
$(DOCS_TOOLS)/complete:
	python3 -m venv --clear '$(@D)'
	'$(@D)/bin/pip' install --quiet --disable-pip-version-check --requirement test/docs/site/requirements.txt
	cp sdk/typescript/package.json '$(@D)'
	npm install --prefix '$(@D)' --ignore-scripts --no-audit --no-fund --no-save --loglevel=error $(DOCS_NPM)
	touch '$@'
