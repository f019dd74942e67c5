# `make release` runs GoReleaser with this file on a copy of the repository whose modules it has prepared, and sets
# VERSION and SERVICE. See docs/development/releasing.md.
version: 2
project_name: waybill

snapshot:
  version_template: "{{ .Env.VERSION }}"

builds:
  - &build
    id: waybill
    binary: waybill
    dir: cmd/waybill
    skip: '{{ ne .Env.SERVICE "" }}'
    env: [CGO_ENABLED=0]
    goos: [linux, darwin]
    goarch: [amd64, arm64]
    flags: [-trimpath]
    ldflags: ["-s -w -X main.version={{ .Version }}"]
    hooks:
      post:
        - cmd: >-
            sh deploy/notices.sh
            {{ if ne .Name "waybill" }}services/{{ trimprefix .Name "waybill-" }}/{{ end }}cmd/{{ .Name }}
            "{{ dir .Path }}/THIRD_PARTY_NOTICES.txt"
          env: [CGO_ENABLED=0, "GOOS={{ .Os }}", "GOARCH={{ .Arch }}"]
  - <<: *build
    id: waybill-router
    binary: waybill-router
    dir: services/router
    main: ./cmd/waybill-router
    skip: '{{ and (ne .Env.SERVICE "") (ne .Env.SERVICE "router") }}'
  - <<: *build
    id: waybill-retry
    binary: waybill-retry
    dir: services/retry
    main: ./cmd/waybill-retry
    skip: '{{ and (ne .Env.SERVICE "") (ne .Env.SERVICE "retry") }}'
  - <<: *build
    id: waybill-dlq
    binary: waybill-dlq
    dir: services/dlq
    main: ./cmd/waybill-dlq
    skip: '{{ and (ne .Env.SERVICE "") (ne .Env.SERVICE "dlq") }}'
  - <<: *build
    id: waybill-registry
    binary: waybill-registry
    dir: services/registry
    main: ./cmd/waybill-registry
    skip: '{{ and (ne .Env.SERVICE "") (ne .Env.SERVICE "registry") }}'
  - <<: *build
    id: waybill-gateway
    binary: waybill-gateway
    dir: services/gateway
    main: ./cmd/waybill-gateway
    skip: '{{ and (ne .Env.SERVICE "") (ne .Env.SERVICE "gateway") }}'

# Each program has its own archives, so their names do not depend on whether a service is released alone.
archives:
  - &archive
    id: waybill
    ids: [waybill]
    name_template: "{{ .Binary }}_{{ .Version }}_{{ .Os }}_{{ .Arch }}"
    builds_info: &info {owner: root, group: root}
    files:
      - {src: LICENSE, info: *info}
      - {src: "{{ dir .ArtifactPath }}/THIRD_PARTY_NOTICES.txt", strip_parent: true, info: *info}
  - {<<: *archive, id: waybill-router, ids: [waybill-router]}
  - {<<: *archive, id: waybill-retry, ids: [waybill-retry]}
  - {<<: *archive, id: waybill-dlq, ids: [waybill-dlq]}
  - {<<: *archive, id: waybill-registry, ids: [waybill-registry]}
  - {<<: *archive, id: waybill-gateway, ids: [waybill-gateway]}

sboms:
  - artifacts: archive
    documents: ["{{ .ArtifactName }}.spdx.json"]
    args: [$artifact, --output, spdx-json=$document]
    env: [SYFT_CHECK_FOR_APP_UPDATE=false]

checksum:
  name_template: checksums.txt

release:
  disable: true
