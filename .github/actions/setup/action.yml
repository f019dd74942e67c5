name: Set up the tests
description: Install Node.js, Java, micromamba and Python in the golang container, and restore the caches.

runs:
  using: composite
  steps:
    - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      shell: bash
    - uses: actions/setup-node@v7
      with:
        node-version: 26
    - uses: actions/setup-java@v6 # Pulsar 5 does not run on the container's Debian release of Java
      with:
        distribution: temurin
        java-version: 25
    - uses: mamba-org/setup-micromamba@v3
      with:
        init-shell: none
    # actions/setup-python has no builds for Debian. 3.15 is LatestPython in test/harness/python.go.
    - run: |
        for version in 3.15 "$(cat .python-version)"; do
          micromamba create --yes --quiet --prefix "/opt/python$version" --channel conda-forge "python=$version"
          ln -sf "/opt/python$version/bin/python$version" /usr/local/bin/
        done
        ln -sf "python$version" /usr/local/bin/python3
      shell: bash
    # Brokers are not cached, because they depend on system packages that a new container lacks. The key includes the
    # job, so that a part that compiles little does not become the gate's cache.
    - uses: actions/cache@v6
      with:
        path: |
          /go/pkg/mod
          ~/.cache/go-build
          ~/.cache/golangci-lint
          ~/.cache/waybill-tests/golangci-lint-*
        key: go-${{ github.job }}-${{ hashFiles('**/go.sum', 'Makefile', 'test/make/lint.mk', 'BASELINE') }}
        restore-keys: go-gate-
