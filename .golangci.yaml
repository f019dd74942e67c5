# All linters are enabled by default. Each exception below gives its reason.
version: "2"

run:
  timeout: 30m
  build-tags: [integration, sim]
  modules-download-mode: readonly

linters:
  default: all
  disable:
    # For libraries that are not used here.
    - arangolint
    - clickhouselint
    - ginkgolinter
    - protogetter
    - rowserrcheck
    - sqlclosecheck
    - testifylint
    - unqueryvet
    - zerologlint
    # Superseded by others in this list.
    - exhaustruct
    - gomodguard
    - wsl
    - gomodguard_v2 # depguard controls the allowed imports
    - cyclop        # gocognit and funlen limit function size
    - gocyclo
    - maintidx
    # Style rules beyond gofmt that this project does not follow.
    - embeddedstructfieldcheck
    - funcorder     # files are ordered top-down, callers first
    - lll           # error messages stay on one line so that they are searchable
    - nlreturn
    - noinlineerr   # if err := f(); err != nil keeps the error where it is handled
    - tagalign
    - varnamelen    # short names for short scopes
    - wsl_v5
    # Rules that conflict with deliberate project conventions.
    - containedctx     # services hold a context between Start and Stop
    - contextcheck     # false positives for contexts supplied by a goroutine's owner
    - dupl             # the services intentionally share one structure
    - err113           # coded errors (protocol.Errorf) are the sentinels
    - exhaustruct_v5   # zero values are the documented defaults
    - gochecknoglobals # tables of names and codes are package variables
    - gosmopolitan     # tests use payloads and names in non-Latin scripts
    - ireturn          # services and brokers are connected through interfaces
    - mnd              # numeric literals are explained by comments
    - nonamedreturns   # named results distinguish values of the same type
    - paralleltest     # many tests start a real server, and packages already run in parallel
    - testableexamples # examples that need a running mesh have no fixed output
    - testpackage      # codecs and policies need white-box tests
    - thelper          # conformance test cases take a *testing.T but are not helpers
    - wrapcheck        # errors get their code once, at the API boundary
  settings:
    depguard:
      rules:
        everywhere:
          files: ["$all"]
          deny:
            - { pkg: "io/ioutil", desc: "use io and os" }
            - { pkg: "math/rand$", desc: "use math/rand/v2" }
            - { pkg: "log$", desc: "use log/slog" }
            - { pkg: "github.com/pkg/errors", desc: "use errors and fmt" }
        public-packages: # pkg has few dependencies and imports no other Waybill module
          list-mode: strict
          files: ["${base-path}/pkg/**", "!${base-path}/pkg/s3blob/**", "!$test"]
          allow:
            - $gostd
            - github.com/waybill-mq/waybill/pkg
            - github.com/cespare/xxhash/v2 # the shard hash; OpenTelemetry already depends on it
            - github.com/google/uuid # the type of protocol.MessageID, which is frozen; other UUIDs use the standard library
            - github.com/nats-io
            - go.opentelemetry.io/otel
        # Services must not import each other.
        router-isolation:
          list-mode: lax
          files: ["${base-path}/services/router/**"]
          allow: [github.com/waybill-mq/waybill/services/router]
          deny: [{ pkg: github.com/waybill-mq/waybill/services, desc: services communicate only over NATS }]
        retry-isolation:
          list-mode: lax
          files: ["${base-path}/services/retry/**"]
          allow: [github.com/waybill-mq/waybill/services/retry]
          deny: [{ pkg: github.com/waybill-mq/waybill/services, desc: services communicate only over NATS }]
        dlq-isolation:
          list-mode: lax
          files: ["${base-path}/services/dlq/**"]
          allow: [github.com/waybill-mq/waybill/services/dlq]
          deny: [{ pkg: github.com/waybill-mq/waybill/services, desc: services communicate only over NATS }]
        registry-isolation:
          list-mode: lax
          files: ["${base-path}/services/registry/**"]
          allow: [github.com/waybill-mq/waybill/services/registry]
          deny: [{ pkg: github.com/waybill-mq/waybill/services, desc: services communicate only over NATS }]
        gateway-isolation:
          list-mode: lax
          files: ["${base-path}/services/gateway/**"]
          allow: [github.com/waybill-mq/waybill/services/gateway]
          deny: [{ pkg: github.com/waybill-mq/waybill/services, desc: services communicate only over NATS }]
        # Imports go one way. Each rule names a layer and the packages that it may import.
        router-common: # every broker needs these packages, so none may depend on what only remote brokers need
          list-mode: lax
          files:
            - "${base-path}/services/router/internal/{clock,delivery,execution,failure,ingress,queue,shardenv,staging,stores,topic,workers}/**"
            - "!$test"
          allow:
            - github.com/waybill-mq/waybill/services/router/broker$
            - github.com/waybill-mq/waybill/services/router/broker/builtin$
            - github.com/waybill-mq/waybill/services/router/broker/driver$
          deny:
            - { pkg: github.com/waybill-mq/waybill/services/router/internal/remote, desc: call the remote component through queue.Remote }
            - { pkg: github.com/waybill-mq/waybill/services/router/broker, desc: use only the store and driver contracts }
            - { pkg: github.com/waybill-mq/waybill/services/router/internal/admin, desc: this is a higher layer }
            - { pkg: github.com/waybill-mq/waybill/services/router/internal/shard$, desc: components never receive the shard }
        router-queue:
          list-mode: lax
          files: ["${base-path}/services/router/internal/{ingress,queue,stores,workers}/**", "!$test"]
          deny:
            - { pkg: github.com/waybill-mq/waybill/services/router/internal/delivery, desc: this is a higher layer }
            - { pkg: github.com/waybill-mq/waybill/services/router/internal/execution, desc: this is a higher layer }
            - { pkg: github.com/waybill-mq/waybill/services/router/internal/failure, desc: this is a higher layer }
            - { pkg: github.com/waybill-mq/waybill/services/router/internal/staging, desc: this is a higher layer }
            - { pkg: github.com/waybill-mq/waybill/services/router/internal/topic, desc: this is a higher layer }
        router-components:
          list-mode: lax
          files: ["${base-path}/services/router/internal/{admin,remote}/**", "!$test"]
          deny:
            - { pkg: github.com/waybill-mq/waybill/services/router/internal/ingress$, desc: components never receive the shard }
            - { pkg: github.com/waybill-mq/waybill/services/router/internal/shard$, desc: components never receive the shard }
        router-drivers:
          list-mode: lax
          files: ["${base-path}/services/router/broker/{artemis,driver,driverutil,pulsar,rabbitmq,redis}/*.go", "!$test"]
          allow:
            - github.com/waybill-mq/waybill/services/router/broker/driver$
            - github.com/waybill-mq/waybill/services/router/broker/driverutil$
            - github.com/waybill-mq/waybill/internal/config/brokerurl$
            - github.com/waybill-mq/waybill/internal/meshtime$
            - github.com/waybill-mq/waybill/internal/security/certs$
            - github.com/waybill-mq/waybill/internal/wire$
            - github.com/waybill-mq/waybill/internal/storage/message$
          deny:
            - { pkg: github.com/waybill-mq/waybill/internal, desc: drivers use only the driver contract }
            - { pkg: github.com/waybill-mq/waybill/services, desc: drivers use only the driver contract }
        registry-leaves:
          list-mode: lax
          files: ["${base-path}/services/registry/internal/{fanout,kv,spec}/*.go", "!$test"]
          deny:
            - { pkg: github.com/waybill-mq/waybill/services/registry/internal, desc: these are the lowest layer of the registry }
        registry-stores:
          list-mode: lax
          files: ["${base-path}/services/registry/internal/{executions,meshconfig,schedules}/*.go", "!$test"]
          allow:
            - github.com/waybill-mq/waybill/services/registry/internal/fanout$
            - github.com/waybill-mq/waybill/services/registry/internal/kv$
          deny:
            - { pkg: github.com/waybill-mq/waybill/services/registry/internal, desc: this is a higher layer }
        registry-workers:
          list-mode: lax
          files: ["${base-path}/services/registry/internal/{functions,workers}/*.go", "!$test"]
          allow:
            - github.com/waybill-mq/waybill/services/registry/internal/fanout$
            - github.com/waybill-mq/waybill/services/registry/internal/kv$
            - github.com/waybill-mq/waybill/services/registry/internal/meshconfig$
            - github.com/waybill-mq/waybill/services/registry/internal/spec$
          deny:
            - { pkg: github.com/waybill-mq/waybill/services/registry/internal, desc: the registry connects these packages through interfaces }
        gateway-components:
          list-mode: lax
          files: ["${base-path}/services/gateway/internal/{console,metrics,webhook}/*.go", "!$test"]
          allow:
            - github.com/waybill-mq/waybill/services/gateway/internal/egress$
          deny:
            - { pkg: github.com/waybill-mq/waybill/services/gateway, desc: only httpapi combines the components }
        storage-leaves:
          list-mode: lax
          files: ["${base-path}/internal/{wire,wire/format,storage/jslog,nats/jswait,storage/layout,storage/message,storage/packed,storage/pbwire,shard/shardmap}/*.go", "!$test"]
          allow:
            - github.com/waybill-mq/waybill/internal/wire/format$
            - github.com/waybill-mq/waybill/internal/wire$
            - github.com/waybill-mq/waybill/internal/nats/jswait$
            - github.com/waybill-mq/waybill/internal/storage/kvdoc$
            - github.com/waybill-mq/waybill/internal/storage/layout$
            - github.com/waybill-mq/waybill/internal/nats/mesh$
            - github.com/waybill-mq/waybill/internal/storage/pbwire$
            - github.com/waybill-mq/waybill/internal/shard/shardmap$
          deny:
            - { pkg: github.com/waybill-mq/waybill/internal, desc: this is a higher layer }
        storage-ledger:
          list-mode: lax
          files: ["${base-path}/internal/storage/ledger/*.go", "!$test"]
          allow:
            - github.com/waybill-mq/waybill/internal/meshtime$
            - github.com/waybill-mq/waybill/internal/wire/format$
            - github.com/waybill-mq/waybill/internal/wire$
            - github.com/waybill-mq/waybill/internal/storage/jslog$
            - github.com/waybill-mq/waybill/internal/nats/jswait$
            - github.com/waybill-mq/waybill/internal/nats/mesh$
            - github.com/waybill-mq/waybill/internal/storage/message$
            - github.com/waybill-mq/waybill/internal/storage/packed$
            - github.com/waybill-mq/waybill/internal/storage/pbwire$
            - github.com/waybill-mq/waybill/internal/shard/shardmap$
          deny:
            - { pkg: github.com/waybill-mq/waybill/internal, desc: this is a higher layer }
        storage-hosting:
          list-mode: lax
          files: ["${base-path}/internal/shard/lease/*.go", "!$test"]
          allow:
            - github.com/waybill-mq/waybill/internal/wire/format$
            - github.com/waybill-mq/waybill/internal/wire$
            - github.com/waybill-mq/waybill/internal/storage/jslog$
            - github.com/waybill-mq/waybill/internal/nats/jswait$
            - github.com/waybill-mq/waybill/internal/storage/kvdoc$
            - github.com/waybill-mq/waybill/internal/storage/layout$
            - github.com/waybill-mq/waybill/internal/storage/ledger$
            - github.com/waybill-mq/waybill/internal/nats/mesh$
            - github.com/waybill-mq/waybill/internal/shard/shardmap$
          deny:
            - { pkg: github.com/waybill-mq/waybill/internal, desc: this is a higher layer }
    dogsled:
      max-blank-identifiers: 3
    errcheck:
      check-type-assertions: true
    exhaustive:
      default-signifies-exhaustive: true # a default case handles values added by newer versions
    forbidigo:
      analyze-types: true
      forbid:
        - pattern: ^time\.Sleep$
          msg: wait for an event, select on a timer and ctx.Done(), or poll with a deadline
        - pattern: ^testing\.(T|B|F|common)\.Skip(f|Now)?$
          msg: do not skip; fail the test and name the missing prerequisite
        - pattern: ^(print|println)$
        - pattern: ^fmt\.Print(f|ln)?$
          msg: write to an injected io.Writer
    funlen:
      lines: 80
      statements: -1
      ignore-comments: true
    gocognit:
      min-complexity: 25
    goconst:
      min-occurrences: 5
      ignore-string-values: ["^$", "^true$"]
    gocritic:
      enabled-tags: [diagnostic, performance, style]
      disabled-checks:
        - hugeParam     # options and records are values
        - rangeValCopy
        - unnamedResult
        - whyNoLint     # nolintlint already requires an explanation
    gomoddirectives:
      replace-local: true # the modules of this repository depend on each other's unreleased code
    gosec:
      excludes:
        - G104 # covered by errcheck
        - G304 # paths come from the operator's configuration
        - G115 # lengths and counters are range-checked when they are read
    govet:
      enable-all: true
      disable:
        - fieldalignment # fields are ordered for readability
        - shadow         # shadowing err in an inner scope is idiomatic
    inamedparam:
      skip-single-param: true
    nolintlint:
      require-explanation: true
      require-specific: true
    perfsprint:
      errorf: false    # keep fmt.Errorf consistent with protocol.Errorf
      strconcat: false
    revive:
      rules:
        - name: blank-imports
        - name: context-as-argument
        - name: context-keys-type
        - name: dot-imports
        - name: early-return
        - name: error-naming
        - name: error-return
        - name: error-strings
        - name: errorf
        - name: exported
          arguments: [disableStutteringCheck]
        - name: increment-decrement
        - name: indent-error-flow
        - name: package-comments
        - name: range
        - name: receiver-naming
        - name: redefines-builtin-id
        - name: superfluous-else
        - name: unexported-return
        - name: unreachable-code
        - name: unused-parameter
        - name: var-declaration
        - name: var-naming
          arguments: [[], [], [{ skip-package-name-checks: true }]]
    sloglint:
      no-mixed-args: true
      static-msg: true
      key-naming-case: snake
    staticcheck:
      checks:
        - all
        - -QF1008 # naming an embedded field can improve readability
    tagliatelle:
      case:
        rules:
          json: snake
          yaml: snake
  exclusions:
    generated: strict
    rules:
      - path: _test\.go
        linters:
          - errcheck        # tests check the effect of a call instead of its error
          - errchkjson
          - exhaustive
          - forcetypeassert # a panic fails the test
          - gocognit
          - goconst
          - gosec           # weak randomness and open file modes are fine in a test
          - musttag         # test inputs rely on case-insensitive field names
          - nilnil
          - noctx
          - prealloc
          - tagliatelle     # JSON formats of other systems
          - unparam
      - path: (^|/)(test|tools)/ # test support and release code outside _test.go files
        linters: [errcheck, forcetypeassert, gosec, goconst, noctx, prealloc]
      - path: (^|/)test/sim/ # sleeping is exact under fake time
        linters: [forbidigo]
        text: time\.Sleep
      - path: (^|/)examples/|(^|/)pkg/(app|client)/example(_auth)?_test\.go$ # examples use log.Fatal for brevity and need no cleanup
        linters: [depguard, gocritic]
        text: import 'log'|exitAfterDefer
      - path: (^|/)examples/tutorial/ # these programs read the files that their user names
        linters: [errcheck, gosec]

formatters:
  enable:
    - gofmt
    - goimports
  settings:
    gofmt:
      rewrite-rules:
        - { pattern: "interface{}", replacement: "any" }
    goimports:
      local-prefixes: [github.com/waybill-mq/waybill]

issues:
  max-issues-per-linter: 0
  max-same-issues: 0
