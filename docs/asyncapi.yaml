# The wire that programs see; protocol.md is the same for people. Tests check it
# against pkg/protocol and its golden documents.
asyncapi: 3.0.0
info:
  title: Waybill
  version: "1.0.0"
  license: {name: Apache-2.0}
  description: |
    Publish to a mesh and work for it over NATS. Documents only gain fields: ignore those you do not know. An answer
    that is an error is an Error. Written from the side of a program: send is what it sends.
defaultContentType: application/json

servers:
  mesh:
    host: 127.0.0.1:4222
    protocol: nats
    description: The NATS of `waybill up`.

channels:
  publishToQueue:
    address: wb.v1.pub.queue.{execution}.{route}
    description: Publishes a message to a route of an execution. Answered when it is stored.
    parameters:
      execution: {$ref: "#/components/parameters/execution"}
      route: {description: "Dot-separated tokens of [A-Za-z0-9_-], at most 200 bytes, not ending in .dlq, -dlq or .retry.<number>."}
    messages:
      publication: {$ref: "#/components/messages/publication"}
      stored: {$ref: "#/components/messages/publishAck"}
      refused: {$ref: "#/components/messages/error"}
  publishToTopic:
    address: wb.v1.pub.topic.{topic}
    description: Publishes a message to everybody who subscribes to a topic. Nobody is a success too.
    parameters:
      topic: {description: "As a route; single colons are allowed in tokens."}
    messages:
      publication: {$ref: "#/components/messages/publication"}
      stored: {$ref: "#/components/messages/publishAck"}
      refused: {$ref: "#/components/messages/error"}
  publishJob:
    address: wb.v1.pub.job.{queue}
    description: Enqueues a job for a function in a named queue. Answered when it is stored.
    parameters:
      queue: {description: "The name of a queue that is defined, or default."}
    messages:
      job: {$ref: "#/components/messages/job"}
      stored: {$ref: "#/components/messages/publishAck"}
      refused: {$ref: "#/components/messages/error"}
  shardInfo:
    address: wb.v1.router.shards
    description: Returns the shard count and the router's time. Every router replies; use the first reply.
    messages:
      request: {$ref: "#/components/messages/empty"}
      info: {$ref: "#/components/messages/shardInfo"}
  publishToShard:
    address: wb.v1.shard.{shard}.{destination}
    description: >-
      Publishes directly to a shard's owner, which keeps pipelined publishes in order. The reply subject is
      <producer>.<sequence>-<previous>-<expires>.<request id>; see "Pipelined publishing" in protocol.md.
    parameters:
      shard: {description: "The destination's shard, in decimal without padding."}
      destination: {description: "queue.<execution>.<route>, topic.<topic> or job.<queue>."}
    messages:
      publication: {$ref: "#/components/messages/publication"}
      job: {$ref: "#/components/messages/job"}
      stored: {$ref: "#/components/messages/publishAck"}
      refused: {$ref: "#/components/messages/error"}
  define:
    address: wb.v1.registry.define
    description: Defines a named queue, or changes it. Answered when it is stored and in force.
    messages:
      define: {$ref: "#/components/messages/define"}
      defined: {$ref: "#/components/messages/defined"}
      refused: {$ref: "#/components/messages/error"}
  hello:
    address: wb.v1.registry.hello
    description: Declares everything a worker wants; a later hello replaces it whole.
    messages:
      hello: {$ref: "#/components/messages/hello"}
      registered: {$ref: "#/components/messages/registered"}
      refused: {$ref: "#/components/messages/error"}
  bye:
    address: wb.v1.registry.bye
    description: Ends a worker's registration, after its last outcome.
    messages:
      bye: {$ref: "#/components/messages/bye"}
      done: {$ref: "#/components/messages/empty"}
      refused: {$ref: "#/components/messages/error"}
  keepalive:
    address: wb.v1.keepalive.{worker}
    description: >-
      Published every keepalive_ms with a reply subject. Only a registry that does not know the worker, or its revision,
      answers: then it says hello again.
    parameters:
      worker: {$ref: "#/components/parameters/worker"}
    messages:
      keepalive: {$ref: "#/components/messages/keepalive"}
      unknown: {$ref: "#/components/messages/keepaliveReply"}
  probe:
    address: wb.v1.worker.{worker}.probe
    description: Asks whether the worker's connection is there.
    parameters:
      worker: {$ref: "#/components/parameters/worker"}
    messages:
      probe: {$ref: "#/components/messages/nothing"}
  claims:
    address: wb.v1.worker.{worker}.claims
    description: >-
      A router asks what the worker runs, and has finished lately, of a lane. One that holds nothing answers {}.
    parameters:
      worker: {$ref: "#/components/parameters/worker"}
    messages:
      question: {$ref: "#/components/messages/claimsRequest"}
      claims: {$ref: "#/components/messages/claims"}
  revalidate:
    address: wb.v1.revalidate.{shard}
    description: A worker checks whether deliveries are still assigned to it.
    parameters:
      shard: {description: "The shard in the deliveries' reply subjects."}
    messages:
      request: {payload: {$ref: "#/components/schemas/RevalidateRequest"}}
      reply: {payload: {$ref: "#/components/schemas/RevalidateReply"}}
  deliver:
    address: wb.v1.deliver.{user}.{subscription}
    description: >-
      Deliveries of one subscription; the subject is `deliver` in the answer to hello. The reply subject of each is that of the
      channel outcome.
    parameters:
      user: {description: "Given by the registry."}
      subscription: {description: "The subscription's id, given by the registry."}
    messages:
      delivery: {$ref: "#/components/messages/delivery"}
  outcome:
    address: wb.v1.outcome.{lane}.{token}
    description: Where a delivery's outcome is published. It is not answered.
    parameters:
      lane: {description: "The lane, whose highest epoch a worker remembers."}
      token: {description: "Names the delivery; unguessable."}
    messages:
      outcome: {$ref: "#/components/messages/outcome"}
  call:
    address: wb.v1.fn.{namespace}.{function}
    description: Calls a function. Those who serve it subscribe with the queue group fn.
    parameters:
      namespace: {description: "[A-Za-z0-9_-]{1,64}, mostly default."}
      function: {description: "The function's id, such as text::upper."}
    messages:
      input: {$ref: "#/components/messages/anything"}
      output: {$ref: "#/components/messages/anything"}
      failed: {$ref: "#/components/messages/error"}

operations:
  publishToQueue:
    action: send
    channel: {$ref: "#/channels/publishToQueue"}
    messages: [{$ref: "#/channels/publishToQueue/messages/publication"}]
    reply:
      channel: {$ref: "#/channels/publishToQueue"}
      messages:
        - {$ref: "#/channels/publishToQueue/messages/stored"}
        - {$ref: "#/channels/publishToQueue/messages/refused"}
  publishToTopic:
    action: send
    channel: {$ref: "#/channels/publishToTopic"}
    messages: [{$ref: "#/channels/publishToTopic/messages/publication"}]
    reply:
      channel: {$ref: "#/channels/publishToTopic"}
      messages:
        - {$ref: "#/channels/publishToTopic/messages/stored"}
        - {$ref: "#/channels/publishToTopic/messages/refused"}
  shardInfo:
    action: send
    channel: {$ref: "#/channels/shardInfo"}
    messages: [{$ref: "#/channels/shardInfo/messages/request"}]
    reply:
      channel: {$ref: "#/channels/shardInfo"}
      messages:
        - {$ref: "#/channels/shardInfo/messages/info"}
  publishToShard:
    action: send
    channel: {$ref: "#/channels/publishToShard"}
    messages:
      - {$ref: "#/channels/publishToShard/messages/publication"}
      - {$ref: "#/channels/publishToShard/messages/job"}
    reply:
      channel: {$ref: "#/channels/publishToShard"}
      messages:
        - {$ref: "#/channels/publishToShard/messages/stored"}
        - {$ref: "#/channels/publishToShard/messages/refused"}
  publishJob:
    action: send
    channel: {$ref: "#/channels/publishJob"}
    messages: [{$ref: "#/channels/publishJob/messages/job"}]
    reply:
      channel: {$ref: "#/channels/publishJob"}
      messages:
        - {$ref: "#/channels/publishJob/messages/stored"}
        - {$ref: "#/channels/publishJob/messages/refused"}
  define:
    action: send
    channel: {$ref: "#/channels/define"}
    messages: [{$ref: "#/channels/define/messages/define"}]
    reply:
      channel: {$ref: "#/channels/define"}
      messages:
        - {$ref: "#/channels/define/messages/defined"}
        - {$ref: "#/channels/define/messages/refused"}
  hello:
    action: send
    channel: {$ref: "#/channels/hello"}
    messages: [{$ref: "#/channels/hello/messages/hello"}]
    reply:
      channel: {$ref: "#/channels/hello"}
      messages:
        - {$ref: "#/channels/hello/messages/registered"}
        - {$ref: "#/channels/hello/messages/refused"}
  bye:
    action: send
    channel: {$ref: "#/channels/bye"}
    messages: [{$ref: "#/channels/bye/messages/bye"}]
    reply:
      channel: {$ref: "#/channels/bye"}
      messages:
        - {$ref: "#/channels/bye/messages/done"}
        - {$ref: "#/channels/bye/messages/refused"}
  keepalive:
    action: send
    channel: {$ref: "#/channels/keepalive"}
    messages: [{$ref: "#/channels/keepalive/messages/keepalive"}]
    reply:
      channel: {$ref: "#/channels/keepalive"}
      messages: [{$ref: "#/channels/keepalive/messages/unknown"}]
  answerProbe:
    action: receive
    channel: {$ref: "#/channels/probe"}
    messages: [{$ref: "#/channels/probe/messages/probe"}]
    reply:
      channel: {$ref: "#/channels/probe"}
      messages: [{$ref: "#/channels/probe/messages/probe"}]
  answerClaims:
    action: receive
    channel: {$ref: "#/channels/claims"}
    messages: [{$ref: "#/channels/claims/messages/question"}]
    reply:
      channel: {$ref: "#/channels/claims"}
      messages: [{$ref: "#/channels/claims/messages/claims"}]
  revalidate:
    action: send
    channel: {$ref: "#/channels/revalidate"}
    messages: [{$ref: "#/channels/revalidate/messages/request"}]
    reply:
      channel: {$ref: "#/channels/revalidate"}
      messages: [{$ref: "#/channels/revalidate/messages/reply"}]
  handle:
    action: receive
    channel: {$ref: "#/channels/deliver"}
    messages: [{$ref: "#/channels/deliver/messages/delivery"}]
    reply:
      channel: {$ref: "#/channels/outcome"}
      messages: [{$ref: "#/channels/outcome/messages/outcome"}]
  call:
    action: send
    channel: {$ref: "#/channels/call"}
    messages: [{$ref: "#/channels/call/messages/input"}]
    reply:
      channel: {$ref: "#/channels/call"}
      messages:
        - {$ref: "#/channels/call/messages/output"}
        - {$ref: "#/channels/call/messages/failed"}
  serve:
    action: receive
    channel: {$ref: "#/channels/call"}
    messages: [{$ref: "#/channels/call/messages/input"}]
    reply:
      channel: {$ref: "#/channels/call"}
      messages:
        - {$ref: "#/channels/call/messages/output"}
        - {$ref: "#/channels/call/messages/failed"}

components:
  parameters:
    execution: {description: "The execution's id: [A-Za-z0-9_-]{1,64}."}
    worker: {description: "The worker's id: [A-Za-z0-9_-]{1,64}, best 22 random characters of [A-Za-z0-9]; a secret between it and the mesh."}

  messages:
    nothing:
      payload: {type: string, maxLength: 0}
    anything:
      contentType: application/octet-stream
      payload: {}
    empty:
      payload: {$ref: "#/components/schemas/Empty"}
    error:
      headers: {$ref: "#/components/schemas/ServiceErrorHeaders"}
      payload: {$ref: "#/components/schemas/ErrorBody"}
    publication:
      contentType: application/octet-stream
      headers: {$ref: "#/components/schemas/PublicationHeaders"}
      payload: {}
    shardInfo:
      payload: {$ref: "#/components/schemas/ShardInfo"}
    publishAck:
      payload: {$ref: "#/components/schemas/PublishAck"}
    hello:
      payload: {$ref: "#/components/schemas/Hello"}
    registered:
      payload: {$ref: "#/components/schemas/Registered"}
    bye:
      payload: {$ref: "#/components/schemas/Bye"}
    keepalive:
      payload: {$ref: "#/components/schemas/Keepalive"}
    keepaliveReply:
      payload: {$ref: "#/components/schemas/KeepaliveReply"}
    claimsRequest:
      payload: {$ref: "#/components/schemas/ClaimsRequest"}
    claims:
      payload: {$ref: "#/components/schemas/Claims"}
    job:
      contentType: application/json
      summary: The function's input, any JSON.
      headers: {$ref: "#/components/schemas/JobHeaders"}
      payload: {}
    define:
      payload: {$ref: "#/components/schemas/DefineRequest"}
    defined:
      payload: {$ref: "#/components/schemas/DefineReply"}
    delivery:
      contentType: application/octet-stream
      headers: {$ref: "#/components/schemas/DeliveryHeaders"}
      payload: {}
    outcome:
      contentType: text/plain
      summary: The error's text; of no meaning for acknowledged.
      headers: {$ref: "#/components/schemas/OutcomeHeaders"}
      payload: {type: string}

  schemas:
    Empty:
      type: object

    Code:
      type: string
      description: Known by docs/errors.md; an unknown one counts as INTERNAL.
      examples:
        - CONFLICT
        - EXECUTION_CLOSED
        - FORBIDDEN
        - FUNCTION_FAILED
        - FUNCTION_NOT_FOUND
        - INTERNAL
        - INVALID_ARGS
        - INVALID_FILTER
        - INVALID_NAME
        - LIMIT_EXCEEDED
        - NOT_FOUND
        - OBSERVER_ID_CONFLICT
        - OBSERVER_NOT_ACTIVE
        - PAYLOAD_TOO_LARGE
        - QUOTA_EXCEEDED
        - RESERVED_HEADER
        - TIMEOUT
        - UNAVAILABLE
        - UNSUPPORTED

    Error:
      type: object
      required: [code, message]
      properties:
        code: {$ref: "#/components/schemas/Code"}
        message: {type: string, description: What is wrong and what to do.}

    ErrorBody:
      description: An answer that is an error.
      type: object
      required: [code, message, error]
      properties:
        code: {$ref: "#/components/schemas/Code"}
        message: {type: string}
        error:
          type: object
          description: As JetStream clients know it.
          properties:
            code: {type: integer, description: HTTP-like.}
            description: {type: string}

    ServiceErrorHeaders:
      description: Of errors that services answer. Status is NATS's own; 503 says that nobody was there.
      type: object
      properties:
        Nats-Service-Error: {type: string}
        Nats-Service-Error-Code: {type: string}
        Status: {type: string}

    PublicationHeaders:
      description: Others are the publisher's own and are delivered as they are, except reserved names, which are refused.
      type: object
      properties:
        Nats-Msg-Id: {type: string, maxLength: 512, description: Deduplicates for two minutes.}
        Waybill-Delay-Ms: {type: string, pattern: "^[0-9]+$", description: Milliseconds after it arrived. Not with Waybill-Deliver-At.}
        Waybill-Deliver-At: {type: string, description: "RFC 3339 with its zone, or milliseconds since 1970."}
        Waybill-Group: {type: string, minLength: 1, maxLength: 256}
        Waybill-Priority: {type: string, pattern: "^[0-9]{1,3}$"}
        traceparent: {type: string}
        tracestate: {type: string}
        baggage: {type: string, maxLength: 8192}
        x-correlation-id: {type: string, description: Nothing in the mesh reads it.}

    PublishAck:
      type: object
      required: [stream, seq, message_id, broker, durability, listeners]
      properties:
        stream: {type: string, description: "WAYBILL_<broker>"}
        seq: {type: integer, minimum: 0, description: Rises within a queue; 0 if nothing was stored.}
        duplicate: {type: boolean, default: false}
        message_id: {type: string, description: Of the first publish if it is a duplicate.}
        broker: {type: string}
        durability: {type: string, description: "fsync, interval, replicated, memory or none."}
        listeners: {type: integer, minimum: 0}

    Hello:
      type: object
      required: [worker_id, name, revision]
      properties:
        worker_id: {type: string, pattern: "^[A-Za-z0-9_-]{1,64}$"}
        name: {type: string, maxLength: 256, description: "For people, such as host/program; who observes is known by it."}
        namespace: {type: string, pattern: "^[A-Za-z0-9_-]{1,64}$", description: The one name is a name in., default: default}
        sdk: {type: string, maxLength: 256}
        revision: {type: integer, minimum: 0, description: "Rises with each hello of the worker, also one said again."}
        frames: {type: boolean, description: "The worker takes several deliveries in one message, on the answer's deliver."}
        outcomes: {type: array, items: {type: string}, description: "Those the worker says; information."}
        subscriptions: {type: array, maxItems: 4096, items: {$ref: "#/components/schemas/SubscriptionSpec"}}
        functions: {type: array, maxItems: 4096, items: {$ref: "#/components/schemas/DeclaredFunction"}}
        jobs: {type: boolean, description: "The worker takes jobs for its functions, on the subjects that the answer names."}

    SubscriptionSpec:
      type: object
      required: [ref]
      properties:
        ref: {type: string, minLength: 1, maxLength: 256, description: "The worker's own name for it, unique in the worker."}
        kind: {type: string, description: "work, listen or observe.", default: work}
        execution: {type: string}
        route: {type: string, description: Of work.}
        topic: {type: string, description: Of listen and observe.}
        observer_id: {type: string, description: "Of observe: who comes back under it finds its backlog."}
        group: {type: string, description: "Of observe: all that name it share one queue."}
        target:
          allOf: [{$ref: "#/components/schemas/FunctionSpec"}]
          description: "Of observe: not active while the worker does not serve it."
        filters: {description: "Of observe: which messages it wants."}
        queue_config: {description: "Of observe: tunes its queue."}
        function_id: {type: string, description: "queue::on-message, another way to observe."}
        args: {description: Of function_id.}
        name: {type: string, description: For people.}
        concurrency: {type: integer, minimum: 0, maximum: 65536, default: 10, description: 0 pauses.}
        max_retries: {type: integer, minimum: 0, description: "Failed deliveries before the dead letter. Omitted or 0 keeps the queue's value."}
        backoff_ms: {type: integer, minimum: 0, description: Omitted or 0 keeps the queue's value.}
        timeout_ms: {type: integer, minimum: 0, default: 1800000, description: "Of observe: default 30000. 0 is the default."}
        type: {type: string, description: "concurrent, standard or fifo. Omitted keeps the queue's value."}
        on_dead_letter: {type: string, description: "continue, block or divert. Omitted keeps the queue's value."}
        retention: {type: string, description: "How long an offline observer keeps receiving its topic: forever, or a duration such as 24h."}
        max_priority: {type: integer, minimum: 0, maximum: 255}
        draining: {type: boolean, default: false, description: Nothing more is sent.}

    FunctionSpec:
      type: object
      required: [namespace, id]
      properties:
        namespace: {type: string}
        id: {type: string}

    DeclaredFunction:
      type: object
      required: [namespace, id]
      properties:
        namespace: {type: string}
        id: {type: string}
        concurrency: {type: integer, minimum: 0, maximum: 65536, default: 0, description: "Jobs in the worker's hands at once; 0: as many as their queues allow."}

    ServedFunction:
      type: object
      required: [namespace, id]
      properties:
        namespace: {type: string}
        id: {type: string}
        concurrency: {type: integer, minimum: 0, description: As declared.}
        deliver: {type: string, description: "The subject that jobs for it arrive on: subscribe to it."}

    QueueDefinition:
      description: How the jobs of a named queue are handled.
      type: object
      properties:
        type: {type: string, description: "standard or fifo.", default: standard}
        message_group_field: {type: string, description: "Of fifo: the member of the data that names the group."}
        concurrency: {type: integer, minimum: 1, maximum: 65536, default: 10, description: Jobs at once in the whole mesh.}
        max_retries: {type: integer, minimum: 1, default: 3, description: Failed deliveries before the dead letter.}
        backoff_ms: {type: integer, minimum: 1, default: 1000}
        timeout_ms: {type: integer, minimum: 1, default: 1800000}
        max_priority: {type: integer, minimum: 0, maximum: 255, description: 0 is none. It cannot be changed.}
        priority_field: {type: string, description: The member of the data that is its priority.}
        on_dead_letter: {type: string, description: "Of fifo: continue, block or divert."}
        poll_interval_ms: {type: integer, minimum: 0, description: Has no effect.}
        redeliver_on_engine_restart: {type: boolean, description: Has no effect.}

    DefineRequest:
      type: object
      required: [queue]
      properties:
        queue: {type: string, description: "Dot-separated tokens of [A-Za-z0-9_-], at most 200 bytes."}
        config: {description: A QueueDefinition. An omitted field keeps its value; null resets it to the default.}

    DefineReply:
      type: object
      required: [queue, changed]
      properties:
        queue: {type: string}
        changed: {type: boolean, description: "false: it was defined so before."}
        revision: {type: integer, minimum: 0, description: Of the configuration.}
        warnings: {type: array, items: {type: string}}

    EnqueueRequest:
      description: The input of the function engine::queue::enqueue.
      type: object
      required: [queue, function_id]
      properties:
        queue: {type: string}
        namespace: {type: string, default: default}
        function_id: {type: string}
        data: {description: "Any JSON; the function's input."}
        messageReceiptId: {type: string, maxLength: 256, description: Default the message id.}
        traceparent: {type: string}
        baggage: {type: string}

    EnqueueReply:
      type: object
      required: [messageReceiptId]
      properties:
        messageReceiptId: {type: string}

    JobHeaders:
      description: Beside those of a publication, of which Waybill-Group and Waybill-Priority are left out where the queue takes them from the data.
      type: object
      required: [Waybill-Function]
      properties:
        Waybill-Function: {type: string, description: The function's id.}
        Waybill-Namespace: {type: string, default: default}
        Waybill-Receipt: {type: string, maxLength: 256, description: The enqueuer's own name for the job.}

    Registered:
      type: object
      required: [user, keepalive_ms]
      properties:
        user: {type: string}
        keepalive_ms: {type: integer, minimum: 1}
        deliver: {type: string, description: "For a worker that takes frames: one subject, with a wildcard, for all its subscriptions."}
        subscriptions: {type: array, items: {$ref: "#/components/schemas/RegisteredSubscription"}}
        functions: {type: array, items: {$ref: "#/components/schemas/ServedFunction"}, description: "Of a worker that takes jobs."}
        warnings: {type: array, items: {type: string}}
        refused: {type: array, items: {$ref: "#/components/schemas/RefusedSubscription"}}

    RegisteredSubscription:
      type: object
      required: [ref, id, name, queue, deliver]
      properties:
        ref: {type: string}
        id: {type: string}
        name: {type: string}
        queue: {type: string}
        deliver: {type: string, description: The subject to subscribe to.}

    RefusedSubscription:
      type: object
      required: [ref, error]
      properties:
        ref: {type: string}
        error: {$ref: "#/components/schemas/Error"}

    Bye:
      type: object
      required: [worker_id]
      properties:
        worker_id: {type: string}
        revision: {type: integer, minimum: 0, description: Of the last hello; one up to it that comes later is refused.}

    Keepalive:
      type: object
      properties:
        revision: {type: integer, minimum: 0, description: Of the last hello.}
        in_flight: {type: integer, minimum: 0}

    KeepaliveReply:
      type: object
      required: [known]
      properties:
        known: {type: boolean, description: "false: say hello, with the next revision."}

    ShardInfo:
      type: object
      required: [shards, time_ms]
      properties:
        shards: {type: integer, description: "The number of router shards."}
        time_ms: {type: integer, description: "The router's clock, in milliseconds since 1970."}

    RevalidateRequest:
      type: object
      required: [worker_id, tokens]
      properties:
        worker_id: {type: string}
        tokens: {type: array, items: {type: string}}

    RevalidateReply:
      type: object
      description: A token in neither list is undecided; repeat the request.
      properties:
        valid: {type: array, items: {type: string}, description: Tokens of deliveries that are assigned to the worker.}
        revoked: {type: array, items: {type: string}, description: Tokens of deliveries that the worker must abandon.}

    ClaimsRequest:
      type: object
      required: [lane, epoch]
      properties:
        lane: {type: string}
        epoch: {type: integer, minimum: 0, description: Counts as seen for the lane.}
        frames: {type: boolean, description: The lane's owner takes outcomes in frames.}

    Claims:
      type: object
      properties:
        running: {type: array, items: {type: string}, description: Tokens of deliveries whose handlers run.}
        finished: {type: array, items: {$ref: "#/components/schemas/FinishedWork"}}

    FinishedWork:
      type: object
      required: [token, outcome]
      properties:
        token: {type: string}
        outcome: {$ref: "#/components/schemas/Outcome"}
        error: {type: string}
        retry_after_ms: {type: integer, minimum: 0, description: As Waybill-Retry-After-Ms.}

    Outcome:
      type: string
      description: Any other is incomplete, timeout and vanished too.
      examples: [acknowledged, failed, rejected, cancelled, revoked, pending, delivered, expired]

    DeliveryHeaders:
      description: Beside the publisher's own.
      type: object
      required: [Waybill-Message-Id, x-delivery-attempt]
      properties:
        Waybill-Message-Id: {type: string, description: The same through retries and redrives.}
        x-delivery-attempt: {type: string, pattern: "^[1-9][0-9]*$"}
        Waybill-Max-Retries: {type: string, pattern: "^[0-9]+$"}
        Waybill-Timeout-Ms: {type: string, pattern: "^[0-9]+$"}
        Waybill-Generation: {type: string, pattern: "^[0-9]+$", description: How often it was redriven; absent for 0.}
        Waybill-Epoch: {type: string, pattern: "^[0-9]+$", description: Below the highest seen for the lane it is ignored.}
        Waybill-Span: {type: string, pattern: "^[0-9a-f]{16}$", description: "The mesh's own span of the delivery, in the trace of traceparent."}
        Waybill-Group: {type: string}
        Waybill-Priority: {type: string}

    OutcomeHeaders:
      description: Without Waybill-Outcome and Nats-Service-Error it is acknowledged; with the latter alone it has failed.
      type: object
      properties:
        Waybill-Outcome: {$ref: "#/components/schemas/Outcome"}
        Waybill-Retry-After-Ms: {type: string, pattern: "^[0-9]+$", description: "With failed: not tried again before that."}
        Waybill-Error: {type: string, description: The error's text on one line; the body wins.}
        Nats-Service-Error: {type: string}
        Nats-Service-Error-Code: {type: string}
