name: Set up the tests
description: Install Node.js and micromamba in the golang container, and restore the caches.

runs:
  using: composite
  steps:
    - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      shell: bash
    - uses: actions/setup-node@v7
      with:
        node-version: 20
    - uses: mamba-org/setup-micromamba@v3
      with:
        init-shell: none
    # Brokers are not cached, because they depend on system packages that a new container lacks. The key includes the
    # job, so that a part that compiles little does not become the gate's cache.
    - uses: actions/cache@v6
      with:
        path: |
          /go/pkg/mod
          ~/.cache/go-build
          ~/.cache/golangci-lint
          ~/.cache/waybill-tests/golangci-lint-*
        key: go-${{ github.job }}-${{ hashFiles('**/go.sum', 'Makefile', 'BASELINE') }}
        restore-keys: go-gate-
