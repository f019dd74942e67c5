# Everything is on; each exception below says why.
version: "2"

run:
  timeout: 30m
  build-tags: [integration]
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
    - gomodguard_v2 # depguard says which imports are allowed
    - cyclop        # gocognit and funlen say how large a function may be
    - gocyclo
    - maintidx
    # Taste that gofmt does not have, and neither do we.
    - embeddedstructfieldcheck
    - funcorder     # files are ordered for reading, from the caller down
    - lll           # an error text stays on one line, so that it can be searched for
    - nlreturn
    - noinlineerr   # if err := f(); err != nil keeps the error where it is handled
    - tagalign
    - varnamelen    # short names for short scopes
    - wsl_v5
    # Against what this project does on purpose.
    - containedctx     # a service's life is a context it holds between Start and Stop
    - contextcheck     # takes the context a goroutine's owner gives it for an orphan
    - dupl             # the services are alike by design: know one, know all
    - err113           # coded errors (protocol.Errorf) are the sentinels
    - exhaustruct_v5   # zero values are the documented defaults
    - gochecknoglobals # tables of names and codes are package variables
    - gosmopolitan     # payloads and names of any script are test cases
    - ireturn          # seams between services and brokers are interfaces
    - mnd              # a number with a comment beside it is no mystery
    - nonamedreturns   # results are named where two of a type would be confused
    - paralleltest     # many tests start a real server; packages already run side by side
    - testableexamples # examples that need a running mesh have no fixed output
    - testpackage      # codecs and policies are tested from inside, the rest from outside
    - thelper          # a conformance suite's cases take a *testing.T and are no helpers
    - wrapcheck        # errors get their code at the edges, once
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
        what-users-import: # few dependencies, none of ours but pkg
          list-mode: strict
          files: ["${base-path}/pkg/**", "!$test"]
          allow:
            - $gostd
            - github.com/waybill-mq/waybill/pkg
            - github.com/cespare/xxhash/v2 # the shard hash; OpenTelemetry already depends on it
            - github.com/google/uuid
            - github.com/nats-io
            - go.opentelemetry.io/otel
        # Services meet on the wire only.
        router-alone:
          list-mode: lax
          files: ["${base-path}/services/router/**"]
          allow: [github.com/waybill-mq/waybill/services/router]
          deny: [{ pkg: github.com/waybill-mq/waybill/services, desc: services meet on the wire }]
        retry-alone:
          list-mode: lax
          files: ["${base-path}/services/retry/**"]
          allow: [github.com/waybill-mq/waybill/services/retry]
          deny: [{ pkg: github.com/waybill-mq/waybill/services, desc: services meet on the wire }]
        dlq-alone:
          list-mode: lax
          files: ["${base-path}/services/dlq/**"]
          allow: [github.com/waybill-mq/waybill/services/dlq]
          deny: [{ pkg: github.com/waybill-mq/waybill/services, desc: services meet on the wire }]
        registry-alone:
          list-mode: lax
          files: ["${base-path}/services/registry/**"]
          allow: [github.com/waybill-mq/waybill/services/registry]
          deny: [{ pkg: github.com/waybill-mq/waybill/services, desc: services meet on the wire }]
        gateway-alone:
          list-mode: lax
          files: ["${base-path}/services/gateway/**"]
          allow: [github.com/waybill-mq/waybill/services/gateway]
          deny: [{ pkg: github.com/waybill-mq/waybill/services, desc: services meet on the wire }]
    dogsled:
      max-blank-identifiers: 3
    errcheck:
      check-type-assertions: true
    exhaustive:
      default-signifies-exhaustive: true # a default is the answer to values of a newer version
    forbidigo:
      analyze-types: true
      forbid:
        - pattern: ^time\.Sleep$
          msg: wait for an event, a timer in a select with ctx.Done(), or poll with a deadline
        - pattern: ^testing\.(T|B|F|common)\.Skip(f|Now)?$
          msg: a test that cannot run fails and says what it needs
        - pattern: ^(print|println)$
        - pattern: ^fmt\.Print(f|ln)?$
          msg: write to the writer you were given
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
        - whyNoLint     # nolintlint asks for the reason
    gomoddirectives:
      replace-local: true # the modules of this repository find each other without a release
    gosec:
      excludes:
        - G104 # errcheck
        - G304 # paths come from the operator's own settings
        - G115 # lengths and counters that were checked when they were read
    govet:
      enable-all: true
      disable:
        - fieldalignment # fields are ordered for the reader
        - shadow         # err in an inner scope is an inner error
    inamedparam:
      skip-single-param: true
    nolintlint:
      require-explanation: true
      require-specific: true
    perfsprint:
      errorf: false    # fmt.Errorf and protocol.Errorf read alike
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
        - -QF1008 # an embedded field's name may help the reader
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
          - errcheck        # a test that ignores an error checks its effect
          - errchkjson
          - exhaustive
          - forcetypeassert # a panic is a failed test
          - gocognit
          - goconst
          - gosec           # weak randomness and open file modes are fine in a test
          - nilnil
          - noctx
          - prealloc
          - tagliatelle     # documents of other systems
          - unparam
      - path: (^|/)(brokertest|test)/ # test code in ordinary files
        linters: [errcheck, forcetypeassert, gosec, goconst, noctx, prealloc]
      - path: (^|/)examples/ # they read as a newcomer's main does: log.Fatal, and nothing to clean up after it
        linters: [depguard, gocritic]
        text: import 'log'|exitAfterDefer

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
