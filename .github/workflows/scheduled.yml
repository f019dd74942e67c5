# Runs each part of `make test-all` or `make soak` on its own machine, with a fresh seed, and each soak part four
# times. The parts are listed in test/make. Every run also tests the Helm chart in a kind cluster, and checks the Go
# code for known vulnerabilities. The scheduled runs test the SDKs with the latest NATS clients too.
name: Scheduled tests

on:
  schedule:
    - cron: "17 2 * * *" # test-all, every night
    - cron: "17 5 * * 6" # soak, on Saturdays; TIER repeats this expression
  workflow_dispatch:
    inputs:
      tier:
        description: Tests to run
        type: choice
        options: [test-all, soak]
      seed:
        description: Seed of an earlier run. Leave empty to give each part a fresh seed.
        type: string
      repeat:
        description: Runs of each part. Leave empty for four of soak and one of test-all.
        type: string
  workflow_call:
    inputs:
      tier:
        type: string
        required: true

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    outputs:
      parts: ${{ steps.list.outputs.parts }}
      repetitions: ${{ steps.list.outputs.repetitions }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: list
        shell: bash # enables pipefail
        run: |
          make "list-$TIER" | jq -Rr '"parts=\(split(" "))"' >>"$GITHUB_OUTPUT"
          if [[ $TIER == soak ]]; then default=4; else default=1; fi
          seq "${REPEAT:-$default}" | jq -sr '"repetitions=\(.)"' >>"$GITHUB_OUTPUT"
        env:
          REPEAT: ${{ inputs.repeat }}
          TIER: ${{ inputs.tier || (github.event.schedule == '17 5 * * 6' && 'soak') || 'test-all' }}

  part:
    name: ${{ matrix.part }} (${{ matrix.repetition }})
    needs: list
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
        repetition: ${{ fromJSON(needs.list.outputs.repetitions) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 75 # up to 45 minutes for a part with the sizes below, plus installation and compilation
    # The suites install brokers from Debian's packages, which requires root.
    container:
      image: golang:1.27-bookworm
      options: --init ${{ (matrix.part == 'soak-storage' || matrix.part == 'soak-degraded') && '--privileged -v /dev:/dev' || '' }} # for loop devices
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the compatibility tests build the commit that BASELINE names
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: test/make/run-parts.sh "$PART"
        env:
          PART: ${{ matrix.part }}
          WAYBILL_SEED: ${{ inputs.seed }}
          # Each job has its own machine, so these loads can exceed the defaults that fit into four hours.
          SOAK_KILLS: 50
          SOAK_FAULTS: 15m
          SOAK_OVERLOAD: 20m
          SOAK_PIPELINES: 25m

  vulncheck:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          check-latest: true # the standard library of a release
          cache: false
      - run: make vulncheck

  latest-nats-clients:
    if: github.event_name == 'schedule' # a new client must not block a release
    runs-on: ubuntu-24.04
    timeout-minutes: 75
    container:
      image: golang:1.27-bookworm
      options: --init
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # some tests run the programs of the last release
          persist-credentials: false
      - uses: ./.github/actions/setup
      - run: test/make/update-nats-clients.sh
      - run: test/make/run-parts.sh test test-languages

  kubernetes:
    runs-on: ubuntu-24.04 # includes Docker, kind, kubectl and Helm
    timeout-minutes: 90
    env:
      KUBE_CONTEXT: kind-waybill
      KUBE_REGISTRY: registry.example.com/mq
      KUBE_OLD_TAG: v1
      KUBE_TAG: v2
      KUBE_DISCONNECT: docker pause
      KUBE_RECONNECT: docker unpause
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          cache: false
      - run: kind create cluster --name waybill --config test/deploy/kubernetes/kind.yaml --wait 5m
      - name: Build and load the images
        shell: bash # enables pipefail
        run: |
          for tag in "$KUBE_OLD_TAG" "$KUBE_TAG"; do
            deploy/build-images.sh "$KUBE_REGISTRY" "$tag" | xargs kind load docker-image --name waybill
          done
      - run: make test-kubernetes
