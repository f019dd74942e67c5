# Started by hand; see docs/development/releasing.md. A tag cannot trigger this workflow, because the tags are its output.
name: Release

on:
  workflow_dispatch:
    inputs:
      version:
        description: Version, such as 0.4.0
        type: string
        required: true
      service:
        description: Service to release alone, such as router. Leave empty to release everything.
        type: string
      publish:
        description: Push the tags and create a GitHub release. This cannot be undone.
        type: boolean
        default: false

permissions:
  contents: read

concurrency: release

jobs:
  gate:
    uses: ./.github/workflows/ci.yml

  test-all:
    uses: ./.github/workflows/scheduled.yml
    with:
      tier: test-all

  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          check-latest: true
          cache: false
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: actions/setup-python@v6 # installs the version in .python-version
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - run: make release
        env:
          VERSION: ${{ inputs.version }}
          SERVICE: ${{ inputs.service }}
      - uses: actions/upload-artifact@v7
        with:
          name: dist
          path: dist

  images:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - shell: bash # enables pipefail
        run: deploy/build-images.sh waybill-mq "$VERSION" ${SERVICE:+"waybill-$SERVICE"} | xargs docker save | gzip >"images_${VERSION}_linux_amd64.tar.gz"
        env:
          VERSION: ${{ inputs.version }}
          SERVICE: ${{ inputs.service }}
      - uses: actions/upload-artifact@v7
        with:
          name: images
          path: images_*.tar.gz

  publish:
    if: inputs.publish
    needs: [gate, test-all, build, images]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    defaults:
      run:
        shell: bash # enables pipefail
    env:
      GH_TOKEN: ${{ github.token }}
      VERSION: ${{ inputs.version }}
      MODULE: ${{ inputs.service && format('services/{0}', inputs.service) || 'cmd/waybill' }}
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
      - uses: actions/download-artifact@v8
        with:
          name: dist
          path: dist
      - uses: actions/download-artifact@v8
        with:
          name: images
          path: dist/archives
      - name: Push the tags
        run: git bundle unbundle dist/tags.bundle | tr ' ' ':' | xargs git push --atomic origin
      - name: Create the GitHub release
        run: |
          flags=(--verify-tag --title "${MODULE##*/} $VERSION" --notes "See CHANGELOG.md.")
          if [[ $VERSION == *-* ]]; then flags+=(--prerelease); fi
          if [[ $MODULE != cmd/waybill ]]; then flags+=(--latest=false); fi
          gh release create "$MODULE/v$VERSION" "${flags[@]}" dist/archives/*
