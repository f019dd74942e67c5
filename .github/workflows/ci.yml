name: CI

on:
  push:
    branches: [main]
  pull_request:
  workflow_call:

permissions:
  contents: read

jobs:
  gate:
    runs-on: ubuntu-24.04
    timeout-minutes: 60 # the gate takes less than 25 minutes once the caches are warm
    # The suites install brokers from Debian's packages, which requires root.
    container:
      image: golang:1.27-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the compatibility tests build the commit that BASELINE names
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: .ci/run
