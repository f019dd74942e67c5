# Machine-readable description of the client protocol; protocol.md is the prose version. Tests validate this file
# against pkg/protocol and its golden files.
asyncapi: 3.0.0
info:
  title: Waybill
  version: "1.0.0"
  license: {name: Apache-2.0}
  description: |
    The NATS protocol for publishing to a Waybill mesh and running workers. Later versions only add fields, so clients
    must ignore unknown fields. The mesh refuses a request with a field that it does not know. Error replies use the
    ErrorBody schema. Operations are described from the client's point of view: `send` means that the client sends the
    message.

    The addresses are those of a mesh without authentication. An authenticated user inserts `user.<name>.` after
    `wb.v1.` in most of them; see "Authenticated clients" in protocol.md.
defaultContentType: application/json

servers:
  mesh:
    host: 127.0.0.1:4222
    protocol: nats
    description: The NATS server started by `waybill up`.

channels:
  publishToQueue:
    address: wb.v1.pub.queue.{execution}.{route}
    description: Publishes a message to a route of an execution. The reply is sent after the message is stored.
    parameters:
      execution: {$ref: "#/components/parameters/execution"}
      route: {description: "Dot-separated tokens of [A-Za-z0-9_-], at most 200 bytes, not ending in .dlq, -dlq or .retry.<number>."}
    messages:
      publish: {$ref: "#/components/messages/publish"}
      ack: {$ref: "#/components/messages/publishAck"}
      error: {$ref: "#/components/messages/error"}
  publishToTopic:
    address: wb.v1.pub.topic.{topic}
    description: Publishes a message to all subscribers of a topic. The publish succeeds even if there are none.
    parameters:
      topic: {description: "Same format as a route, except that tokens may contain single colons."}
    messages:
      publish: {$ref: "#/components/messages/publish"}
      ack: {$ref: "#/components/messages/publishAck"}
      error: {$ref: "#/components/messages/error"}
  publishJob:
    address: wb.v1.pub.job.{namespace}.{queue}
    description: Enqueues a job for a function in a named queue. The reply is sent after the job is stored.
    parameters:
      namespace: {description: "The namespace of the job's function, such as `default`."}
      queue: {description: "The name of a defined queue, or `default`."}
    messages:
      job: {$ref: "#/components/messages/job"}
      ack: {$ref: "#/components/messages/publishAck"}
      error: {$ref: "#/components/messages/error"}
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
      <producer>.<sequence>-<previous>-<expires>.<request id>; see "Pipelined publishing" in sdk-protocol.md.
      A request id that starts with =<session>-<index>-<number>- names a publish slot, which makes resending safe.
    parameters:
      shard: {description: "The destination's shard, in decimal without padding."}
      destination: {description: "queue.<execution>.<route>, topic.<topic> or job.<namespace>.<queue>."}
    messages:
      publish: {$ref: "#/components/messages/publish"}
      job: {$ref: "#/components/messages/job"}
      ack: {$ref: "#/components/messages/publishAck"}
      error: {$ref: "#/components/messages/error"}
  define:
    address: wb.v1.registry.define
    description: Creates or updates a named queue. The reply is sent after the definition is stored and in effect.
    messages:
      define: {$ref: "#/components/messages/define"}
      defineReply: {$ref: "#/components/messages/defineReply"}
      error: {$ref: "#/components/messages/error"}
  messageStatus:
    address: wb.v1.message.status
    description: Returns the status of a message. To wait for it, set wait_ms and renew the request.
    messages:
      request: {$ref: "#/components/messages/messageStatusRequest"}
      status: {$ref: "#/components/messages/messageStatus"}
      error: {$ref: "#/components/messages/error"}
  messageCancel:
    address: wb.v1.message.cancel
    description: Deletes a message that has not finished.
    messages:
      request: {$ref: "#/components/messages/messageCancelRequest"}
      status: {$ref: "#/components/messages/messageStatus"}
      error: {$ref: "#/components/messages/error"}
  executionStatus:
    address: wb.v1.execution.status.{execution}
    description: Returns the status of an execution. To wait for it, set wait_ms and renew the request.
    parameters:
      execution: {$ref: "#/components/parameters/execution"}
    messages:
      request: {$ref: "#/components/messages/executionStatusRequest"}
      status: {$ref: "#/components/messages/executionStatus"}
      error: {$ref: "#/components/messages/error"}
  executionClose:
    address: wb.v1.execution.close.{execution}
    description: Makes an execution refuse publishes from outside its handlers. It is idempotent.
    parameters:
      execution: {$ref: "#/components/parameters/execution"}
    messages:
      request: {$ref: "#/components/messages/executionCloseRequest"}
      status: {$ref: "#/components/messages/executionStatus"}
      error: {$ref: "#/components/messages/error"}
  executionCancel:
    address: wb.v1.execution.cancel.{execution}
    description: Ends an execution and discards its messages. It is idempotent.
    parameters:
      execution: {$ref: "#/components/parameters/execution"}
    messages:
      request: {$ref: "#/components/messages/executionCancelRequest"}
      status: {$ref: "#/components/messages/executionStatus"}
      error: {$ref: "#/components/messages/error"}
  executionStart:
    address: wb.v1.execution.start.{execution}
    description: Creates a running execution with its input, in one commit. It is idempotent.
    parameters:
      execution: {$ref: "#/components/parameters/execution"}
    messages:
      request: {$ref: "#/components/messages/executionStartRequest"}
      status: {$ref: "#/components/messages/executionStatus"}
      error: {$ref: "#/components/messages/error"}
  executionSkip:
    address: wb.v1.execution.skip.{execution}
    description: Lets an execution continue without failed items.
    parameters:
      execution: {$ref: "#/components/parameters/execution"}
    messages:
      request: {$ref: "#/components/messages/executionSkipRequest"}
      status: {$ref: "#/components/messages/executionStatus"}
      error: {$ref: "#/components/messages/error"}
  executionSignal:
    address: wb.v1.execution.signal.{execution}
    description: Releases the messages that wait for a signal, now or later. It is idempotent.
    parameters:
      execution: {$ref: "#/components/parameters/execution"}
    messages:
      request: {$ref: "#/components/messages/executionSignalRequest"}
      status: {$ref: "#/components/messages/executionStatus"}
      error: {$ref: "#/components/messages/error"}
  executionResults:
    address: wb.v1.execution.results.{execution}
    description: Returns a page of the results of a join.
    parameters:
      execution: {$ref: "#/components/parameters/execution"}
    messages:
      request: {$ref: "#/components/messages/resultsRequest"}
      page: {$ref: "#/components/messages/resultsPage"}
      error: {$ref: "#/components/messages/error"}
  register:
    address: wb.v1.registry.register
    description: Declares all subscriptions and functions of a worker, replacing its previous registration.
    messages:
      register: {$ref: "#/components/messages/register"}
      registerReply: {$ref: "#/components/messages/registerReply"}
      error: {$ref: "#/components/messages/error"}
  deregister:
    address: wb.v1.registry.deregister
    description: Ends a worker's registration. Send this request after the worker's last outcome.
    messages:
      deregister: {$ref: "#/components/messages/deregister"}
      done: {$ref: "#/components/messages/empty"}
      error: {$ref: "#/components/messages/error"}
  keepalive:
    address: wb.v1.keepalive.{worker}
    description: >-
      A worker publishes a keepalive with a reply subject every keepalive_ms. The registry replies only if it does not
      recognize the worker or its revision. The worker must then register again.
    parameters:
      worker: {$ref: "#/components/parameters/worker"}
    messages:
      keepalive: {$ref: "#/components/messages/keepalive"}
      unknown: {$ref: "#/components/messages/keepaliveReply"}
  probe:
    address: wb.v1.worker.{worker}.probe
    description: Checks whether the worker is still connected.
    parameters:
      worker: {$ref: "#/components/parameters/worker"}
    messages:
      probe: {$ref: "#/components/messages/noPayload"}
  inflight:
    address: wb.v1.worker.{worker}.inflight
    description: >-
      A router requests the worker's running and recently completed deliveries for one shard. A worker that has none
      replies with {}.
    parameters:
      worker: {$ref: "#/components/parameters/worker"}
    messages:
      request: {$ref: "#/components/messages/inflightRequest"}
      inflight: {$ref: "#/components/messages/inflight"}
  resend:
    address: wb.v1.worker.{worker}.resend
    description: A router requests acknowledgments again whose follow-ups it lacks. The worker does not reply.
    parameters:
      worker: {$ref: "#/components/parameters/worker"}
    messages:
      request: {$ref: "#/components/messages/resendRequest"}
  cancel:
    address: wb.v1.worker.{worker}.cancel
    description: >-
      A router notifies a worker that an operator has cancelled the message of one of its deliveries. Subscribing is
      optional, and the worker does not reply. On a secured mesh, only services may publish here.
    parameters:
      worker: {$ref: "#/components/parameters/worker"}
    messages:
      signal: {$ref: "#/components/messages/cancelSignal"}
  warn:
    address: wb.v1.worker.{worker}.warn
    description: A router sends a warning for the worker's log. Subscribing is optional, and the worker does not reply.
    parameters:
      worker: {$ref: "#/components/parameters/worker"}
    messages:
      warning: {contentType: text/plain, payload: {type: string}}
  deadLetter:
    address: wb.v1.worker.{worker}.dead-letter
    description: A router describes a dead letter that no handler's error has caused, for the worker's log. Subscribing is optional, and the worker does not reply.
    parameters:
      worker: {$ref: "#/components/parameters/worker"}
    messages:
      notice: {contentType: application/json, payload: {$ref: "#/components/schemas/DeadLetterNotice"}}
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
      Carries the deliveries of one subscription. The registration reply returns this subject as `deliver`. Each
      delivery's reply subject belongs to the outcome channel.
    parameters:
      user: {description: "Assigned by the registry."}
      subscription: {description: "The subscription id, assigned by the registry."}
    messages:
      delivery: {$ref: "#/components/messages/delivery"}
  outcome:
    address: wb.v1.outcome.{shard}.{token}
    description: Receives the outcome of a delivery. There is no reply.
    parameters:
      shard: {description: "The shard of the delivery. A worker tracks the highest epoch of each shard."}
      token: {description: "An unguessable token that identifies the delivery."}
    messages:
      outcome: {$ref: "#/components/messages/outcome"}
  call:
    address: wb.v1.fn.{namespace}.{function}
    description: Calls a function. Workers that serve the function subscribe with the queue group `fn`.
    parameters:
      namespace: {description: "[A-Za-z0-9_-]{1,64}; usually `default`."}
      function: {description: "The function's id, such as text::upper."}
    messages:
      input: {$ref: "#/components/messages/anyPayload"}
      output: {$ref: "#/components/messages/anyPayload"}
      failed: {$ref: "#/components/messages/error"}

operations:
  publishToQueue:
    action: send
    channel: {$ref: "#/channels/publishToQueue"}
    messages: [{$ref: "#/channels/publishToQueue/messages/publish"}]
    reply:
      channel: {$ref: "#/channels/publishToQueue"}
      messages:
        - {$ref: "#/channels/publishToQueue/messages/ack"}
        - {$ref: "#/channels/publishToQueue/messages/error"}
  publishToTopic:
    action: send
    channel: {$ref: "#/channels/publishToTopic"}
    messages: [{$ref: "#/channels/publishToTopic/messages/publish"}]
    reply:
      channel: {$ref: "#/channels/publishToTopic"}
      messages:
        - {$ref: "#/channels/publishToTopic/messages/ack"}
        - {$ref: "#/channels/publishToTopic/messages/error"}
  shardInfo:
    action: send
    channel: {$ref: "#/channels/shardInfo"}
    messages: [{$ref: "#/channels/shardInfo/messages/request"}]
    reply:
      channel: {$ref: "#/channels/shardInfo"}
      messages:
        - {$ref: "#/channels/shardInfo/messages/info"}
  messageStatus:
    action: send
    channel: {$ref: "#/channels/messageStatus"}
    messages: [{$ref: "#/channels/messageStatus/messages/request"}]
    reply:
      channel: {$ref: "#/channels/messageStatus"}
      messages:
        - {$ref: "#/channels/messageStatus/messages/status"}
        - {$ref: "#/channels/messageStatus/messages/error"}
  messageCancel:
    action: send
    channel: {$ref: "#/channels/messageCancel"}
    messages: [{$ref: "#/channels/messageCancel/messages/request"}]
    reply:
      channel: {$ref: "#/channels/messageCancel"}
      messages:
        - {$ref: "#/channels/messageCancel/messages/status"}
        - {$ref: "#/channels/messageCancel/messages/error"}
  executionStatus:
    action: send
    channel: {$ref: "#/channels/executionStatus"}
    messages: [{$ref: "#/channels/executionStatus/messages/request"}]
    reply:
      channel: {$ref: "#/channels/executionStatus"}
      messages:
        - {$ref: "#/channels/executionStatus/messages/status"}
        - {$ref: "#/channels/executionStatus/messages/error"}
  executionClose:
    action: send
    channel: {$ref: "#/channels/executionClose"}
    messages: [{$ref: "#/channels/executionClose/messages/request"}]
    reply:
      channel: {$ref: "#/channels/executionClose"}
      messages:
        - {$ref: "#/channels/executionClose/messages/status"}
        - {$ref: "#/channels/executionClose/messages/error"}
  executionCancel:
    action: send
    channel: {$ref: "#/channels/executionCancel"}
    messages: [{$ref: "#/channels/executionCancel/messages/request"}]
    reply:
      channel: {$ref: "#/channels/executionCancel"}
      messages:
        - {$ref: "#/channels/executionCancel/messages/status"}
        - {$ref: "#/channels/executionCancel/messages/error"}
  executionStart:
    action: send
    channel: {$ref: "#/channels/executionStart"}
    messages: [{$ref: "#/channels/executionStart/messages/request"}]
    reply:
      channel: {$ref: "#/channels/executionStart"}
      messages:
        - {$ref: "#/channels/executionStart/messages/status"}
        - {$ref: "#/channels/executionStart/messages/error"}
  executionSkip:
    action: send
    channel: {$ref: "#/channels/executionSkip"}
    messages: [{$ref: "#/channels/executionSkip/messages/request"}]
    reply:
      channel: {$ref: "#/channels/executionSkip"}
      messages:
        - {$ref: "#/channels/executionSkip/messages/status"}
        - {$ref: "#/channels/executionSkip/messages/error"}
  executionSignal:
    action: send
    channel: {$ref: "#/channels/executionSignal"}
    messages: [{$ref: "#/channels/executionSignal/messages/request"}]
    reply:
      channel: {$ref: "#/channels/executionSignal"}
      messages:
        - {$ref: "#/channels/executionSignal/messages/status"}
        - {$ref: "#/channels/executionSignal/messages/error"}
  executionResults:
    action: send
    channel: {$ref: "#/channels/executionResults"}
    messages: [{$ref: "#/channels/executionResults/messages/request"}]
    reply:
      channel: {$ref: "#/channels/executionResults"}
      messages:
        - {$ref: "#/channels/executionResults/messages/page"}
        - {$ref: "#/channels/executionResults/messages/error"}
  publishToShard:
    action: send
    channel: {$ref: "#/channels/publishToShard"}
    messages:
      - {$ref: "#/channels/publishToShard/messages/publish"}
      - {$ref: "#/channels/publishToShard/messages/job"}
    reply:
      channel: {$ref: "#/channels/publishToShard"}
      messages:
        - {$ref: "#/channels/publishToShard/messages/ack"}
        - {$ref: "#/channels/publishToShard/messages/error"}
  publishJob:
    action: send
    channel: {$ref: "#/channels/publishJob"}
    messages: [{$ref: "#/channels/publishJob/messages/job"}]
    reply:
      channel: {$ref: "#/channels/publishJob"}
      messages:
        - {$ref: "#/channels/publishJob/messages/ack"}
        - {$ref: "#/channels/publishJob/messages/error"}
  define:
    action: send
    channel: {$ref: "#/channels/define"}
    messages: [{$ref: "#/channels/define/messages/define"}]
    reply:
      channel: {$ref: "#/channels/define"}
      messages:
        - {$ref: "#/channels/define/messages/defineReply"}
        - {$ref: "#/channels/define/messages/error"}
  register:
    action: send
    channel: {$ref: "#/channels/register"}
    messages: [{$ref: "#/channels/register/messages/register"}]
    reply:
      channel: {$ref: "#/channels/register"}
      messages:
        - {$ref: "#/channels/register/messages/registerReply"}
        - {$ref: "#/channels/register/messages/error"}
  deregister:
    action: send
    channel: {$ref: "#/channels/deregister"}
    messages: [{$ref: "#/channels/deregister/messages/deregister"}]
    reply:
      channel: {$ref: "#/channels/deregister"}
      messages:
        - {$ref: "#/channels/deregister/messages/done"}
        - {$ref: "#/channels/deregister/messages/error"}
  keepalive:
    action: send
    channel: {$ref: "#/channels/keepalive"}
    messages: [{$ref: "#/channels/keepalive/messages/keepalive"}]
    reply:
      channel: {$ref: "#/channels/keepalive"}
      messages: [{$ref: "#/channels/keepalive/messages/unknown"}]
  replyToProbe:
    action: receive
    channel: {$ref: "#/channels/probe"}
    messages: [{$ref: "#/channels/probe/messages/probe"}]
    reply:
      channel: {$ref: "#/channels/probe"}
      messages: [{$ref: "#/channels/probe/messages/probe"}]
  reportInFlight:
    action: receive
    channel: {$ref: "#/channels/inflight"}
    messages: [{$ref: "#/channels/inflight/messages/request"}]
    reply:
      channel: {$ref: "#/channels/inflight"}
      messages: [{$ref: "#/channels/inflight/messages/inflight"}]
  resendOutcomes:
    action: receive
    channel: {$ref: "#/channels/resend"}
    messages: [{$ref: "#/channels/resend/messages/request"}]
  logWarning:
    action: receive
    channel: {$ref: "#/channels/warn"}
    messages: [{$ref: "#/channels/warn/messages/warning"}]
  logDeadLetter:
    action: receive
    channel: {$ref: "#/channels/deadLetter"}
    messages: [{$ref: "#/channels/deadLetter/messages/notice"}]
  cancelHandler:
    action: receive
    channel: {$ref: "#/channels/cancel"}
    messages: [{$ref: "#/channels/cancel/messages/signal"}]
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
    worker: {description: "The worker id: [A-Za-z0-9_-]{1,64}. Use 22 random characters of [A-Za-z0-9]."}

  messages:
    noPayload:
      payload: {type: string, maxLength: 0}
    anyPayload:
      contentType: application/octet-stream
      payload: {}
    empty:
      payload: {$ref: "#/components/schemas/Empty"}
    error:
      headers: {$ref: "#/components/schemas/ServiceErrorHeaders"}
      payload: {$ref: "#/components/schemas/ErrorBody"}
    publish:
      contentType: application/octet-stream
      headers: {$ref: "#/components/schemas/PublishHeaders"}
      payload: {}
    shardInfo:
      payload: {$ref: "#/components/schemas/ShardInfo"}
    messageStatusRequest:
      payload: {$ref: "#/components/schemas/MessageStatusRequest"}
    messageCancelRequest:
      payload: {$ref: "#/components/schemas/MessageCancelRequest"}
    messageStatus:
      payload: {$ref: "#/components/schemas/MessageStatus"}
    executionStatus:
      payload: {$ref: "#/components/schemas/ExecutionStatus"}
    executionStatusRequest:
      headers: {$ref: "#/components/schemas/ExecutionRequestHeaders"}
      payload: {$ref: "#/components/schemas/ExecutionStatusRequest"}
    executionCloseRequest:
      payload: {$ref: "#/components/schemas/ExecutionCloseRequest"}
    executionStartRequest:
      headers: {$ref: "#/components/schemas/ExecutionRequestHeaders"}
      payload: {$ref: "#/components/schemas/ExecutionStartRequest"}
    executionSkipRequest:
      payload: {$ref: "#/components/schemas/ExecutionSkipRequest"}
    executionSignalRequest:
      payload: {$ref: "#/components/schemas/ExecutionSignalRequest"}
    resultsRequest:
      payload: {$ref: "#/components/schemas/ResultsRequest"}
    resultsPage:
      payload: {$ref: "#/components/schemas/ResultsPage"}
    executionCancelRequest:
      payload: {$ref: "#/components/schemas/ExecutionCancelRequest"}
    resendRequest:
      payload: {$ref: "#/components/schemas/ResendRequest"}
    publishAck:
      payload: {$ref: "#/components/schemas/PublishAck"}
    register:
      payload: {$ref: "#/components/schemas/RegisterRequest"}
    registerReply:
      payload: {$ref: "#/components/schemas/RegisterReply"}
    deregister:
      payload: {$ref: "#/components/schemas/DeregisterRequest"}
    keepalive:
      payload: {$ref: "#/components/schemas/Keepalive"}
    keepaliveReply:
      payload: {$ref: "#/components/schemas/KeepaliveReply"}
    cancelSignal:
      payload: {$ref: "#/components/schemas/CancelSignal"}
    inflightRequest:
      payload: {$ref: "#/components/schemas/InFlightRequest"}
    inflight:
      payload: {$ref: "#/components/schemas/InFlightReport"}
    job:
      contentType: application/json
      summary: The function's input, which can be any JSON value.
      headers: {$ref: "#/components/schemas/JobHeaders"}
      payload: {}
    define:
      payload: {$ref: "#/components/schemas/DefineRequest"}
    defineReply:
      payload: {$ref: "#/components/schemas/DefineReply"}
    delivery:
      contentType: application/octet-stream
      headers: {$ref: "#/components/schemas/DeliveryHeaders"}
      payload: {}
    outcome:
      contentType: text/plain
      summary: The error text. For `acknowledged`, it is a binary frame if Waybill-Follow-Ups is set, and otherwise ignored.
      headers: {$ref: "#/components/schemas/OutcomeHeaders"}
      payload: {type: string}

  schemas:
    Empty:
      type: object

    Code:
      type: string
      description: An error code from docs/reference/errors.md. Treat an unknown code as INTERNAL.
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
        - UNAUTHENTICATED
        - UNAVAILABLE
        - UNSUPPORTED

    Error:
      type: object
      required: [code, message]
      properties:
        code: {$ref: "#/components/schemas/Code"}
        message: {type: string, description: "Describes the error and how to resolve it."}

    ErrorBody:
      description: The body of an error reply.
      type: object
      required: [code, message, error]
      properties:
        code: {$ref: "#/components/schemas/Code"}
        message: {type: string}
        error:
          type: object
          description: The same error in the format that JetStream clients expect.
          properties:
            code: {type: integer, description: "An HTTP-style status code."}
            description: {type: string}

    ServiceErrorHeaders:
      description: Headers of an error reply. NATS itself sets Status; 503 means that there were no responders.
      type: object
      properties:
        Nats-Service-Error: {type: string}
        Nats-Service-Error-Code: {type: string}
        Status: {type: string}

    PublishHeaders:
      description: Other headers are delivered unchanged. A publish that uses a reserved header name is rejected.
      type: object
      properties:
        Nats-Msg-Id: {type: string, maxLength: 512, description: "Deduplication id. The deduplication window is two minutes."}
        Waybill-Delay-Ms: {type: string, pattern: "^[0-9]+$", description: "Delivery delay in milliseconds, measured from arrival. Cannot be combined with Waybill-Deliver-At."}
        Waybill-Deliver-At: {type: string, description: "Delivery time, as RFC 3339 with a time zone or as Unix milliseconds."}
        Waybill-Ttl-Ms: {type: string, pattern: "^[0-9]+$", description: "Discards the message unless its first attempt starts within this many milliseconds after it is due."}
        Waybill-Expires-At: {type: string, description: "Discards the message unless its first attempt starts by this time, as RFC 3339 or Unix milliseconds. Cannot be combined with Waybill-Ttl-Ms."}
        Waybill-Group: {type: string, minLength: 1, maxLength: 256}
        Waybill-Priority: {type: string, pattern: "^[0-9]{1,3}$"}
        Waybill-Unique-Key: {type: string, minLength: 1, maxLength: 256, description: "Held while the message is pending. Not for topics or remote brokers."}
        Waybill-Unique-Replace: {type: string, enum: ["true", "false"], description: "Replace the pending message that holds the unique key."}
        traceparent: {type: string}
        tracestate: {type: string}
        baggage: {type: string, maxLength: 8192}
        x-correlation-id: {type: string, description: "An execution adds that of its start or first message to each of its messages that has none."}
        Waybill-Labels: {type: string, description: "At most 8 labels, of 256 bytes in total, as a URL query."}
        Waybill-State: {type: string, enum: ["true"], description: "In a follow-up: its payload becomes the state value of the execution."}
        Waybill-Once-Key: {type: string, minLength: 1, maxLength: 256, description: "A route of an execution stores only the first message with this key."}
        Waybill-After: {type: string, pattern: "^[1-9][0-9]*$", description: "In a follow-up: creates a join, which holds this message."}
        Waybill-Join: {type: string, pattern: "^[1-9][0-9]*$", description: "In a follow-up: the join of which it is a member."}
        Waybill-Signal: {type: string, minLength: 1, description: "In a follow-up with Waybill-After: adds a signal to the members of the join. It has one of these 1 to 16 names, which are separated by spaces."}
        X-Waybill-Signal-Mode: {type: string, enum: [take, peek], default: peek, description: "Whether the wait removes its signal, or leaves it for other waits."}
        Waybill-Signal-Timeout-Ms: {type: string, pattern: "^[1-9][0-9]*$", description: "The time after which the signal's member finishes without a result. At most one year."}
        Waybill-Late: {type: string, pattern: "^(item|member|held|input:[0-9]+)$", description: "Marks a follow-up that was emitted after its acknowledgment, or an outbox row that a close has overtaken. It is not stored."}
        Waybill-Parent: {type: string, description: "The token of the running delivery whose handler publishes to its own execution. It is not stored."}
        x-schedule-name: {type: string, description: "Set by a cron schedule to its name. The mesh does not interpret it."}
        x-schedule-tick: {type: string, description: "Set by a cron schedule to the time of the tick, in RFC 3339 and UTC."}
        x-schedule-trigger: {type: string, description: "Set by a cron schedule to the id of the trigger that has published the message."}

    PublishAck:
      type: object
      required: [stream, seq, message_id, broker, durability, listeners]
      properties:
        stream: {type: string, description: "WAYBILL_<broker>"}
        seq: {type: integer, minimum: 0, description: "Increases within a queue; 0 if nothing was stored."}
        duplicate: {type: boolean, default: false}
        key_held: {type: boolean, default: false, description: "Nothing was stored, because the message message_id holds the unique key or the once key."}
        replaced: {type: string, description: "The id of the pending message that held the unique key and was replaced."}
        message_id: {type: string, description: "The message id. For a duplicate, the id of the original message."}
        handle: {type: string, description: "Added by SDKs and the HTTP API. The mesh does not send it."}
        broker: {type: string}
        durability: {type: string, description: "fsync, interval, replicated, memory or none."}
        listeners: {type: integer, minimum: 0}

    RegisterRequest:
      type: object
      required: [worker_id, name, revision]
      properties:
        worker_id: {type: string, pattern: "^[A-Za-z0-9_-]{1,64}$"}
        name: {type: string, maxLength: 256, description: "A human-readable name, such as host/program. It identifies the owner of an observer."}
        namespace: {type: string, pattern: "^[A-Za-z0-9_-]{1,64}$", description: "The namespace of the worker name.", default: default}
        sdk: {type: string, maxLength: 256}
        application: {$ref: "#/components/schemas/Application"}
        liveness_timeout_ms: {type: integer, minimum: 0, description: "How long the worker may be silent or disconnected: from 15000 to the mesh's max_liveness_timeout_ms. 0 means unset."}
        revision: {type: integer, minimum: 0, description: "Must increase with each registration request, including retries."}
        frames: {type: boolean, description: "Whether the worker accepts frames, which batch deliveries. They arrive on the reply's `deliver` subject."}
        enforces_timeouts: {type: boolean, description: "Whether the worker measures timeouts from the start of its handlers, and sends `overdue` and `timeout`."}
        outcomes: {type: array, items: {type: string}, description: "The outcomes that the worker can report. Informational only."}
        subscriptions: {type: array, maxItems: 4096, items: {$ref: "#/components/schemas/SubscriptionSpec"}}
        functions: {type: array, maxItems: 4096, items: {$ref: "#/components/schemas/DeclaredFunction"}}
        jobs: {type: boolean, description: "Whether the worker accepts jobs for its functions. The reply lists the delivery subjects."}

    SubscriptionSpec:
      type: object
      required: [ref]
      properties:
        ref: {type: string, minLength: 1, maxLength: 256, description: "A reference chosen by the worker, unique among its subscriptions."}
        kind: {type: string, description: "work, listen or observe.", default: work}
        execution: {type: string}
        route: {type: string, description: "The route, for kind `work`."}
        all_executions: {type: boolean, default: false, description: "For kind `work`, instead of `execution`. Consumes the route in all executions."}
        topic: {type: string, description: "The topic, for kinds `listen` and `observe`."}
        observer_id: {type: string, description: "Observers only. A durable id; an observer that reconnects with it resumes its backlog."}
        group: {type: string, description: "Observers only. The consumer group; its members share one queue."}
        target:
          allOf: [{$ref: "#/components/schemas/FunctionSpec"}]
          description: Observers only. The observer is inactive unless the worker serves this function.
        filters: {description: "Observers only. Selects the messages to receive."}
        queue_config: {description: "Observers only. Options for the observer's queue."}
        function_id: {type: string, description: "Set to queue::on-message as an alternative way to declare an observer."}
        args: {description: "The arguments for function_id."}
        name: {type: string, description: "A human-readable name."}
        concurrency: {type: integer, minimum: 0, maximum: 65536, default: 10, description: "Maximum deliveries in flight; 0 pauses the subscription."}
        # A subscription's queue options. Code generated from pkg/protocol/option_definitions.go by `make generate`. DO NOT EDIT.
        type: {type: string, description: "Selects concurrent delivery, or `fifo` to deliver each message group in order, one message at a time. A route is ordered within each execution. `standard` is a synonym for `concurrent`. Values: `concurrent`, `standard`, `fifo`. Default: `concurrent`."}
        group_field: {type: string, description: "Takes each message's group from this field of its JSON payload. The value must be a non-empty string or a number. Groups take turns. In the CLI and the SDKs, the option enables FIFO order unless `type` is `concurrent`. Only for routes, named queues and observers."}
        serial: {type: boolean, description: "Selects whether a FIFO queue treats all messages as one group (true) or uses the publishers' groups (false). A named FIFO queue needs this option or `group_field`. In the CLI and the SDKs, either value enables FIFO order. Only for routes, named queues and observers. Default: true for an observer and false for a route."}
        on_dead_letter: {type: string, description: "Selects how a FIFO group proceeds after one of its messages is dead-lettered. `continue` delivers the next message, `block` waits until the dead letter is handled or discarded, and `divert` dead-letters the group's queued messages too. Values: `continue`, `block`, `divert`. Default: `continue`."}
        max_priority: {type: integer, minimum: 0, maximum: 255, description: "Enables priorities up to this value. Messages with a higher priority are delivered first, and priorities above the value count as the value. A FIFO queue ignores priorities. A definition cannot change the value of a named queue. Values: 1 to 255. Default: no priorities. 0 means unset."}
        priority_field: {type: string, description: "Takes each message's priority from this field of its JSON payload. It has no effect without `max_priority`. Only for routes and named queues."}
        once_field: {type: string, description: "Stores only the first message of an execution for each value of this top-level field of its JSON payload. The value must be a string or an integer, unless the message has a once key of its own. Only for routes."}
        queue_concurrency: {type: integer, minimum: 0, maximum: 65536, description: "Limits the deliveries in flight across all workers. For a stage or a route in all executions, it limits all executions together, and `run_concurrency` limits each of them. Each worker has its own limit too. Only for routes, named queues and observers. Values: 1 to 65,536. Default: no limit, or 10 for a named queue that no application declares. 0 means unset."}
        group_concurrency: {type: integer, minimum: 0, maximum: 65536, description: "Limits the deliveries in flight of each message group across all workers. For a stage or a route in all executions, a group's limit spans all executions. The messages without a group form one group. A FIFO group has one delivery at a time in each queue. Only for routes, named queues and observers. Values: 1 to 65,536. Default: no limit. 0 means unset."}
        run_concurrency: {type: integer, minimum: 0, maximum: 65536, description: "Limits a route's deliveries in flight in each execution, across all workers. It keeps one run from taking all workers, or all of `queue_concurrency`. Only for routes. Values: 1 to 65,536. Default: no limit. 0 means unset."}
        rate_limit: {type: string, description: "Limits the deliveries, including retries, that start in any period across all workers. They are spread evenly, but with `100/1m,burst=20`, 20 of them can start at once. For a stage or a route in all executions, it limits all executions together, which take turns. A limit of one execution's route applies in addition. Only for routes, named queues and observers. Values: a rate such as `10/s` or `100/5m`, or `none`. Default: `none`."}
        group_rate_limit: {type: string, description: "Limits the delivery rate of each message group, as `rate_limit` does for the queue. For a stage or a route in all executions, a group's limit spans all executions. The messages without a group form one group. Only for routes, named queues and observers. Values: a rate such as `10/s` or `100/5m`, or `none`. Default: `none`."}
        backpressure: {type: boolean, description: "Pauses a route's deliveries while a route that it feeds has a large backlog in the same execution. Only for routes. Default: true for the stage of an application, and otherwise false."}
        max_failed: {type: integer, minimum: 0, maximum: 2147483647, description: "Sets the failure budget: the number of a route's failed items that each execution may skip without an operator. An execution skips them once it has all of its input and nothing else to run. It fails instead, and skips no item, if a failing route exceeds its budget or has had no success. Only for routes. Values: 0 to 2,147,483,647. Default: 0."}
        delay_ms: {type: integer, minimum: 0, maximum: 31536000000, description: "Sets the minimum time between a publish and its first delivery. Only for routes, named queues and observers. Values: 0s to 365d. Default: no delay."}
        timeout_ms: {type: integer, minimum: 0, maximum: 31536000000, description: "Limits the duration of one attempt. It is measured from the start of the handler. When it expires, the handler is cancelled and the attempt fails. A subscriber's value applies only to its own deliveries. Values: 1ms to 365d, and at most 30m for an observer. Default: 30m, or 30s for an observer or a webhook. 0 means unset."}
        max_retries: {type: integer, minimum: 0, maximum: 1000000, description: "Sets the number of failed attempts, including the first, after which a message is dead-lettered. Without this option, a webhook is retried for a day. Only for routes, named queues and observers. Values: 1 to 1,000,000. Default: 3, unless the broker's configuration has another. 0 means unset."}
        backoff_ms: {type: integer, minimum: 0, maximum: 31536000000, description: "Sets the delay before the second attempt. `backoff_type`, `backoff_max_ms` and `backoff_jitter` determine the later delays. Only for routes, named queues and observers. Values: 1ms to 365d. Default: 1s. 0 means unset."}
        backoff_type: {type: string, description: "Selects how the retry delay grows from `backoff_ms`. Only for routes, named queues and observers. Values: `exponential`, `linear`, `fixed`. Default: `exponential`, which doubles the delay with each attempt."}
        backoff_max_ms: {type: integer, minimum: 0, maximum: 31536000000, description: "Caps the retry delay. It must be at least `backoff_ms`, and does not shorten a delay that a handler requests. Only for routes, named queues and observers. Values: 1ms to 365d. Default: 1h, or `backoff_ms` if that is longer. 0 means unset."}
        backoff_jitter: {type: string, description: "Shortens each retry delay at random: `equal` by up to a half, and `full` by up to seven eighths. Only for routes, named queues and observers. Values: `none`, `equal`, `full`. Default: `none`, or `equal` for a webhook without `max_retries`."}
        incompatible_grace_ms: {type: integer, minimum: 0, maximum: 31536000000, description: "Limits how long a message waits for a worker that can decode it, before it is dead-lettered. The period starts when the first worker hands the message back. Only for routes, named queues and observers. Values: 1ms to 365d. Default: 1h. 0 means unset."}
        result_ttl_ms: {type: integer, minimum: 0, maximum: 31536000000, description: "Keeps the result or error of each finished message for this long. Waiting for a result requires this option. Only for routes and named queues. Values: 1ms to 365d. Default: no results are kept. 0 means unset."}
        result_max_bytes: {type: integer, minimum: 0, maximum: 1125899906842624, description: "Limits the total size of the kept results. Each result counts 200 extra bytes, and the results that expire first are evicted. It requires `result_ttl_ms`. Only for routes and named queues. Values: 1MiB to 1PiB. Default: no limit. 0 means unset."}
        retention: {type: string, description: "Sets how long an observer's queue keeps receiving its topic without a subscriber. Only for observers. Values: a duration from 0s to 365d, or forever. Default: forever with an observer id, a consumer group or a webhook, and otherwise the mesh's `subscriber_retention_ms` (30s)."}
        # End of generated code.
        draining: {type: boolean, default: false, description: "If true, the mesh sends no new deliveries."}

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
        concurrency: {type: integer, minimum: 0, maximum: 65536, default: 0, description: "Maximum jobs in flight on this worker. If 0, only the queues' limits apply."}

    ServedFunction:
      type: object
      required: [namespace, id]
      properties:
        namespace: {type: string}
        id: {type: string}
        concurrency: {type: integer, minimum: 0, description: "The concurrency that the worker declared."}
        deliver: {type: string, description: "The subject to subscribe to for this function's jobs."}

    QueueDefinition:
      description: The options of a named queue.
      type: object
      properties:
        # A named queue's options. Code generated from pkg/protocol/option_definitions.go by `make generate`. DO NOT EDIT.
        type: {type: string, default: standard, description: "Selects concurrent delivery, or \"fifo\" to deliver each message group in order, one message at a time. Values: \"standard\", \"fifo\"."}
        message_group_field: {type: string, description: "Takes each message's group from this field of its JSON payload. A fifo queue requires it, unless serial is set."}
        serial: {type: boolean, description: "Selects whether a FIFO queue treats all messages as one group (true) or uses the publishers' groups (false)."}
        on_dead_letter: {type: string, description: "Selects how a FIFO group proceeds after one of its messages is dead-lettered. Default: \"continue\". Values: \"continue\", \"block\", \"divert\"."}
        max_priority: {type: integer, minimum: 0, maximum: 255, description: "Enables priorities up to this value. Default: no priorities. 0 selects the default."}
        priority_field: {type: string, description: "Takes each message's priority from this field of its JSON payload."}
        concurrency: {type: integer, minimum: 1, maximum: 65536, default: 10, description: "Limits the deliveries in flight across all workers. Default: no limit, or 10 for a named queue that no application declares."}
        group_concurrency: {type: integer, minimum: 1, maximum: 65536, description: "Limits the deliveries in flight of each message group across all workers. Default: no limit."}
        rate_limit: {type: string, description: "Limits the deliveries, including retries, that start in any period across all workers. Default: \"none\"."}
        group_rate_limit: {type: string, description: "Limits the delivery rate of each message group, as rate_limit does for the queue. Default: \"none\"."}
        delay_ms: {type: integer, minimum: 0, maximum: 31536000000, description: "Sets the minimum time between a publish and its first delivery. Default: no delay."}
        timeout_ms: {type: integer, minimum: 1, maximum: 31536000000, default: 1800000, description: "Limits the duration of one attempt."}
        max_retries: {type: integer, minimum: 1, maximum: 1000000, default: 3, description: "Sets the number of failed attempts, including the first, after which a message is dead-lettered."}
        backoff_ms: {type: integer, minimum: 1, maximum: 31536000000, default: 1000, description: "Sets the delay before the second attempt."}
        backoff_type: {type: string, description: "Selects how the retry delay grows from backoff_ms. Default: \"exponential\", which doubles the delay with each attempt. Values: \"exponential\", \"linear\", \"fixed\"."}
        backoff_max_ms: {type: integer, minimum: 0, maximum: 31536000000, description: "Caps the retry delay. Default: 1h, or backoff_ms if that is longer. 0 selects the default."}
        backoff_jitter: {type: string, description: "Shortens each retry delay at random: \"equal\" by up to a half, and \"full\" by up to seven eighths. Default: \"none\", or \"equal\" for a webhook without max_retries. Values: \"none\", \"equal\", \"full\"."}
        incompatible_grace_ms: {type: integer, minimum: 0, maximum: 31536000000, description: "Limits how long a message waits for a worker that can decode it, before it is dead-lettered. Default: 1h. 0 selects the default."}
        result_ttl_ms: {type: integer, minimum: 0, maximum: 31536000000, description: "Keeps the result or error of each finished message for this long. Default: no results are kept. 0 selects the default."}
        result_max_bytes: {type: integer, minimum: 0, maximum: 1125899906842624, description: "Limits the total size of the kept results. Default: no limit. 0 selects the default."}
        poll_interval_ms: {type: integer, minimum: 0, maximum: 31536000000, description: "Accepted for compatibility and ignored: Waybill does not poll."}
        redeliver_on_engine_restart: {type: boolean, description: "Accepted for compatibility and ignored: jobs interrupted by a restart are always redelivered."}
        # End of generated code.

    Application:
      type: object
      required: [name, uptime_ms]
      properties:
        name: {type: string, pattern: "^[A-Za-z0-9_-]{1,64}$"}
        uptime_ms: {type: integer, minimum: 0, description: "The time since the worker started. A set of options is as old as its first worker, and the newest applies."}
        concurrency: {type: integer, minimum: 0, maximum: 65536, description: "The handlers that the worker runs at once, for all stages and functions. With 0, only their own limits apply."}
        queues: {type: object, description: "Complete queue options by APPLICATION.NAME or */APPLICATION.NAME. An omitted option has its default."}
        schedules: {type: array, maxItems: 100, items: {type: object}, description: "All cron schedules of the application. docs/development/sdk-protocol.md lists their fields."}

    DefineRequest:
      type: object
      required: [queue]
      properties:
        queue: {type: string, description: "NAME, EXECUTION/ROUTE, */ROUTE, TOPIC::observer:ID or TOPIC::@GROUP."}
        options: {type: object, description: Queue options by name. An omitted option keeps its value; null resets it.}
        application: {type: string, description: "Stores the options as this application's first declaration, and changes no existing queue."}
        config: {description: A QueueDefinition instead of options. An omitted field keeps its value; null resets it to the default.}

    DefineReply:
      type: object
      required: [queue, changed]
      properties:
        queue: {type: string}
        changed: {type: boolean, description: "False if the queue already had this definition."}
        revision: {type: integer, minimum: 0, description: "The configuration revision."}
        warnings: {type: array, items: {type: string}}

    EnqueueRequest:
      description: The input of the function engine::queue::enqueue.
      type: object
      required: [queue, function_id]
      properties:
        queue: {type: string}
        namespace: {type: string, default: default}
        function_id: {type: string}
        data: {description: "The function's input, which can be any JSON value."}
        messageReceiptId: {type: string, maxLength: 256, description: "Defaults to the message id."}
        traceparent: {type: string}
        baggage: {type: string}

    EnqueueReply:
      type: object
      required: [messageReceiptId]
      properties:
        messageReceiptId: {type: string}

    JobHeaders:
      description: >-
        Headers of a job, in addition to PublishHeaders. Omit Waybill-Group and Waybill-Priority if the queue reads them
        from the payload.
      type: object
      required: [Waybill-Function]
      properties:
        Waybill-Function: {type: string, description: The function's id.}
        Waybill-Receipt: {type: string, maxLength: 256, description: "A job id chosen by the producer."}
        Waybill-On-End: {type: string, maxLength: 4096, description: "An EndJob as JSON, which reports the end of this job."}

    DeadLetterNotice:
      type: object
      required: [message_id, queue, attempt, reason, error]
      properties:
        message_id: {type: string}
        queue: {type: string}
        function: {type: string}
        attempt: {type: integer}
        reason: {type: string, examples: [timeout, worker_lost, incompatible]}
        error: {type: string}
        labels: {type: object, maxProperties: 8, additionalProperties: {type: string}}

    StageProgress:
      type: object
      required: [route, message_id, value]
      properties:
        route: {type: string}
        message_id: {type: string}
        value: {}

    RegisterReply:
      type: object
      required: [user, keepalive_ms]
      properties:
        user: {type: string}
        keepalive_ms: {type: integer, minimum: 1}
        deliver: {type: string, description: "A wildcard subject that covers all subscriptions. Set only if the worker accepts frames."}
        subscriptions: {type: array, items: {$ref: "#/components/schemas/RegisteredSubscription"}}
        functions: {type: array, items: {$ref: "#/components/schemas/ServedFunction"}, description: "Set only if the worker accepts jobs."}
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

    DeregisterRequest:
      type: object
      required: [worker_id]
      properties:
        worker_id: {type: string}
        revision: {type: integer, minimum: 0, description: "The latest registration revision. Late registrations up to this revision are rejected."}

    Keepalive:
      type: object
      properties:
        revision: {type: integer, minimum: 0, description: "The latest registration revision."}
        in_flight: {type: integer, minimum: 0}
        reconnects: {type: integer, minimum: 0, description: "The number of reconnects. A change makes the routers request in-flight reports."}
        slow: {type: boolean, description: "The last two round trips to NATS each took 3.5 s or more. The routers then prefer other workers."}

    KeepaliveReply:
      type: object
      required: [known]
      properties:
        known: {type: boolean, description: "If false, the worker must register again with the next revision."}

    ExecutionStatusRequest:
      type: object
      properties:
        wait_ms: {type: integer, minimum: 0, description: "Delays the reply until the status is finished, for at most this long. The limit is 10000."}
        input: {type: boolean, description: "Requests `input` and `final`."}
        result: {type: boolean, description: "Requests `result`. It cannot be combined with `input`."}

    ExecutionRequestHeaders:
      type: object
      properties:
        Prefer: {type: string, examples: [return=minimal], description: "Allows zero counts and no optional fields in the status of a started execution, and in one with a result."}
        X-Waybill-Request-Id: {type: string, description: "In a signal: a random value that all copies of the request share."}

    ExecutionStartRequest:
      type: object
      properties:
        input: {type: array, items: {$ref: "#/components/schemas/StageMessage"}}
        final: {$ref: "#/components/schemas/StageMessage"}
        on_end: {$ref: "#/components/schemas/EndJob"}
        deadline_ms: {type: integer, minimum: 0, description: "The time from the start after which the execution is cancelled."}
        resumable_ms: {type: integer, minimum: 0, default: 604800000, description: "How long a redrive or a skip can resume the execution after each failure. At least 1000."}
        retention_ms: {type: integer, minimum: 0, default: 86400000, description: "How long the id, input and result are kept after the end."}
        labels: {type: object, maxProperties: 8, additionalProperties: {type: string}}
        rerun_of: {type: string, description: "An execution whose stored request is used instead of the other fields."}

    StageMessage:
      type: object
      required: [route]
      properties:
        route: {type: string}
        data: {type: string, contentEncoding: base64}
        headers: {type: object, additionalProperties: {type: string}}

    ExecutionSkipRequest:
      type: object
      properties:
        message_ids: {type: array, maxItems: 1000, items: {type: string}}
        all: {type: boolean, description: "Selects every failed item except the final stage."}
        actor: {type: string, description: "Who skips. The authenticated user replaces it."}
        dry_run: {type: boolean, description: "With all: only counts the items. The reply has skippable and snapshot."}
        snapshot: {type: string, description: "With all: limits the skip to the items that a dry run has counted."}

    ExecutionSignalRequest:
      type: object
      required: [name]
      properties:
        name: {type: string, minLength: 1, maxLength: 128, description: "Printable ASCII without spaces."}
        value: {default: true, description: "Any JSON value of at most 16 KiB, except null."}
        id: {type: string, maxLength: 256, description: "Distinguishes the signals of one name."}
        replace: {type: boolean, description: "Corrects the value of a signal whose message is a dead letter or was handed back."}
        actor: {type: string, description: "Who sends the signal. The authenticated user replaces it."}

    AwaitedSignal:
      type: object
      required: [name, route]
      properties:
        name: {type: string}
        route: {type: string, description: "The route of the held message."}
        deadline: {type: string, format: date-time, description: "When the message is released without the signal."}

    ResultsRequest:
      type: object
      required: [join]
      properties:
        join: {type: string, description: "The header Waybill-Results of the delivery."}
        cursor: {type: string, description: "The `next` of the previous page."}

    ResultsPage:
      type: object
      properties:
        results: {type: array, items: {$ref: "#/components/schemas/StageResult"}}
        next: {type: string, description: "Omitted on the last page."}

    StageResult:
      type: object
      required: [route, data]
      properties:
        route: {type: string}
        data: {type: string, contentEncoding: base64}

    JoinStatus:
      type: object
      required: [route]
      properties:
        route: {type: string, description: "The route of the held message."}
        message_id: {type: string}
        final: {type: boolean}
        pending: {type: object, additionalProperties: {type: integer}, description: "The unfinished members by route."}
        failed: {type: integer}
        skipped: {type: integer}
        results: {type: integer}

    FailedItem:
      type: object
      required: [route, kind]
      properties:
        message_id: {type: string}
        route: {type: string}
        kind: {type: string, examples: [dead, expired, cancelled, lost]}
        error: {type: string}
        skipped: {type: boolean}
        final: {type: boolean}

    ExecutionCloseRequest:
      type: object
      properties:
        final: {$ref: "#/components/schemas/StageMessage"}
        on_end: {$ref: "#/components/schemas/EndJob"}
        wait_ms: {type: integer, minimum: 0, description: "As in ExecutionStatusRequest."}

    EndJob:
      type: object
      description: A job that the mesh stores once for each outcome of an execution or a job. Its payload is a RunEnd, with the field args.
      required: [queue, function]
      properties:
        queue: {type: string, description: "A named queue, which must be defined."}
        function: {type: string}
        namespace: {type: string, default: default}
        headers: {type: object, additionalProperties: {type: string}}
        args: {description: "Any JSON value."}

    RunEnd:
      type: object
      required: [id, outcome, sequence]
      properties:
        id: {type: string, description: "The id of the execution, or the message id of the job."}
        job: {type: string, description: "The function of the job that has ended."}
        outcome: {type: string, examples: [succeeded, failed, cancelled]}
        reason: {type: string, examples: [failed_items, quota, deadline, requested]}
        cause: {type: string, description: "Describes `reason` for people."}
        sequence: {type: integer, description: "1 for the execution's first outcome, 2 for the second, and so on."}
        untaken_signals: {type: integer, description: "The number of signals that no wait has taken or read."}

    MessageStatusRequest:
      type: object
      required: [handle]
      properties:
        handle: {type: string, description: "job.<named queue>.<message id> or queue.<execution>.<route>.<message id>"}
        wait_ms: {type: integer, description: "Delays the reply until the message has finished, for at most 10000 ms."}
        payload: {type: boolean, description: "Requests the payload."}

    MessageCancelRequest:
      type: object
      required: [handle]
      properties:
        handle: {type: string}
        actor: {type: string, description: "Who cancels. The authenticated user replaces it."}

    MessageStatus:
      type: object
      required: [handle, message_id, queue, state, finished]
      properties:
        handle: {type: string}
        message_id: {type: string}
        queue: {type: string}
        state: {type: string, description: "ready, delayed, running, pending, unknown, succeeded, dead or cancelled."}
        finished: {type: boolean}
        attempt: {type: integer}
        due: {type: string, format: date-time}
        started_at: {type: string, format: date-time}
        progress: {description: "The running handler's latest report."}
        payload: {type: string, description: "On request, the data of a waiting, running or dead message, in base64. At most 256 KiB."}
        finished_at: {type: string, format: date-time}
        kept_until: {type: string, format: date-time}
        result: {type: string, description: "The handler's output, in base64."}
        result_error: {type: string, description: "Why the output of a handler that succeeded was not kept."}
        reason: {type: string, description: "The dead-letter reason, or expired."}
        error: {type: string, description: "The error of the last attempt."}
        stack: {type: string, description: "The stack and cause chain of that error."}
        failed_attempts:
          type: array
          description: "The latest 30 or so failed attempts since the last redrive, oldest first."
          items:
            type: object
            required: [attempt, outcome]
            properties:
              attempt: {type: integer}
              outcome: {type: string, description: "failed, timeout or rejected."}
              error: {type: string, description: "The first 256 bytes of the error, without the stack."}

    ExecutionCancelRequest:
      type: object
      properties:
        actor: {type: string, description: "Who cancels. The authenticated user replaces it."}

    RouteStatus:
      type: object
      required: [route, published, acknowledged, failed_attempts, discarded, ready, in_flight, delayed, in_handover, dead, consumers]
      properties:
        route: {type: string}
        published: {type: integer}
        acknowledged: {type: integer}
        failed_attempts: {type: integer}
        discarded: {type: integer}
        ready: {type: integer}
        in_flight: {type: integer}
        delayed: {type: integer}
        in_handover: {type: integer}
        dead: {type: integer}
        consumers: {type: integer}
        skipped: {type: integer}
        held: {type: integer, description: "The messages of waiting joins."}
        failed: {type: integer, description: "The failed items that wait for a redrive or a skip."}
        first_started_at: {type: string, format: date-time}
        last_finished_at: {type: string, format: date-time}
        handler_ms: {type: integer, description: "The total duration of the acknowledged attempts."}
        next: {type: array, items: {type: string}, description: "The routes to which this route's handlers have sent messages."}
        members: {type: array, items: {type: string}, description: "The routes of the members of the joins whose message has this route."}
        waits_for: {type: array, items: {type: string}, description: "The routes whose backlog pauses this route's deliveries."}
        max_failed: {type: integer, description: "The route's failure budget. A summary omits it."}

    ExecutionStatus:
      type: object
      required: [execution, state, finished, started_at, published, acknowledged, failed_attempts, discarded, ready, in_flight, delayed, in_handover, dead, consumers]
      properties:
        execution: {type: string}
        state: {type: string, examples: [open, running, succeeded, failed, cancelled]}
        finished: {type: boolean, description: "The execution has ended, or is open and idle. Counts of zero do not imply this."}
        paused: {type: boolean}
        abandoned: {type: boolean, description: "No redrive can make the execution succeed, for example because a dead letter was discarded. A skip still may."}
        deletion_pending: {type: boolean, description: "Messages of the cancelled execution may still be stored."}
        started_at: {type: string, format: date-time}
        closed_at: {type: string, format: date-time}
        ended_at: {type: string, format: date-time}
        published: {type: integer}
        acknowledged: {type: integer}
        failed_attempts: {type: integer}
        discarded: {type: integer}
        ready: {type: integer}
        in_flight: {type: integer}
        delayed: {type: integer}
        in_handover: {type: integer}
        dead: {type: integer}
        consumers: {type: integer}
        skipped: {type: integer}
        held: {type: integer, description: "The messages of waiting joins."}
        failed: {type: integer, description: "The failed items that wait for a redrive or a skip."}
        reason: {type: string, examples: [failed_items, quota, deadline, requested]}
        cause: {type: string, description: "Describes `reason` for people."}
        deadline: {type: string, format: date-time}
        kept_until: {type: string, format: date-time}
        resumable_until: {type: string, format: date-time, description: "When a failed execution loses its results and waiting messages."}
        waits_for: {type: array, items: {type: string, examples: [worker, broker, pause, rate, signal, room]}, description: "What delays the execution, apart from its handlers and retries."}
        memory_bytes: {type: integer, description: "An estimate of what the execution holds of the memory quota."}
        storage_bytes: {type: integer, description: "An estimate of what the execution holds of the storage quota."}
        user: {type: string, description: "The user whose share holds the execution."}
        application: {type: string, description: "The application that owns the execution."}
        can_rerun: {type: boolean}
        rerun_of: {type: string}
        trace_id: {type: string}
        final_route: {type: string}
        labels: {type: object, maxProperties: 8, additionalProperties: {type: string}}
        state_value: {description: "The JSON value that the execution's handlers have last set."}
        progress: {type: array, maxItems: 10, items: {$ref: "#/components/schemas/StageProgress"}}
        input: {type: array, items: {$ref: "#/components/schemas/StageMessage"}}
        final: {$ref: "#/components/schemas/StageMessage"}
        result: {type: string, contentEncoding: base64}
        joins: {type: array, maxItems: 20, items: {$ref: "#/components/schemas/JoinStatus"}}
        signals: {type: array, maxItems: 20, items: {$ref: "#/components/schemas/AwaitedSignal"}}
        untaken_signals: {type: object, maxProperties: 20, additionalProperties: {type: integer}, description: "The number of signals that no wait has taken or read, by name."}
        duplicate: {type: boolean, description: "In the reply to a signal: the execution already had it."}
        skippable: {type: integer, description: "In the reply to the dry run of a skip: the number of items that it has counted."}
        snapshot: {type: string, description: "In the reply to the dry run of a skip: identifies the counted items."}
        failures: {type: array, maxItems: 20, items: {$ref: "#/components/schemas/FailedItem"}}
        routes: {type: array, maxItems: 64, items: {$ref: "#/components/schemas/RouteStatus"}}
        partial_reason: {type: string, description: "Why the counts may be wrong."}
        warnings: {type: array, items: {type: string}, description: "The conditions that keep the execution from finishing."}

    ShardInfo:
      type: object
      required: [shards, time_ms]
      properties:
        shards: {type: integer, description: "The number of router shards."}
        time_ms: {type: integer, description: "The router's clock, in Unix milliseconds."}
        outage: {type: string, description: "Why the router cannot store messages. Absent while it can."}
        frames: {type: boolean, description: "Whether every router accepts publish frames, which batch publishes."}
        chains: {type: boolean, description: "Whether every router accepts chained publishes, which stop at their first failure."}

    RevalidateRequest:
      type: object
      required: [worker_id, tokens]
      properties:
        worker_id: {type: string}
        tokens: {type: array, items: {type: string}}
        unstarted: {type: array, items: {type: string}, description: Those of the tokens whose handlers have not started.}

    RevalidateReply:
      type: object
      description: A token in neither list is undecided; repeat the request.
      properties:
        valid: {type: array, items: {type: string}, description: Tokens of deliveries that are assigned to the worker.}
        revoked: {type: array, items: {type: string}, description: Tokens of deliveries that the worker must abandon.}

    CancelSignal:
      type: object
      required: [shard, token, message_id, actor]
      properties:
        shard: {type: string}
        token: {type: string, description: "The last token of the delivery's reply subject."}
        message_id: {type: string}
        actor: {type: string, description: "Who cancelled the message."}

    InFlightRequest:
      type: object
      required: [shard, epoch]
      properties:
        shard: {type: string}
        epoch: {type: integer, minimum: 0, description: "The shard's epoch. The worker records it as it does for a delivery."}

    InFlightReport:
      type: object
      properties:
        running: {type: array, items: {type: string}, description: "Tokens of deliveries whose handlers are running."}
        completed: {type: array, items: {$ref: "#/components/schemas/CompletedDelivery"}}

    CompletedDelivery:
      type: object
      required: [token, outcome]
      properties:
        token: {type: string}
        outcome: {$ref: "#/components/schemas/Outcome"}
        error: {type: string}
        retry_after_ms: {type: integer, minimum: 0, description: "Same as the Waybill-Retry-After-Ms header."}
        follow_ups: {type: boolean, description: "The acknowledgment had follow-ups. The router never applies it without them."}

    ResendRequest:
      type: object
      required: [shard, tokens]
      properties:
        shard: {type: string}
        tokens: {type: array, items: {type: string}}

    Outcome:
      type: string
      description: >-
        The outcome of a delivery, or one of the signals hold, ready, started and overdue. Any other value, including
        worker_lost, counts as incomplete.
      examples: [acknowledged, failed, snoozed, incompatible, rejected, cancelled, declined, timeout, revoked, pending, delivered, expired, hold, ready, started, overdue]

    DeliveryHeaders:
      description: Headers that the mesh adds to the producer's headers.
      type: object
      required: [Waybill-Message-Id, x-delivery-attempt]
      properties:
        Waybill-Message-Id: {type: string, description: "The message id, which is stable across retries and redrives."}
        x-delivery-attempt: {type: string, pattern: "^[1-9][0-9]*$"}
        Waybill-Max-Retries: {type: string, pattern: "^[0-9]+$"}
        Waybill-Timeout-Ms: {type: string, pattern: "^[0-9]+$"}
        Waybill-Generation: {type: string, pattern: "^[0-9]+$", description: "The number of redrives; omitted if 0."}
        Waybill-Epoch: {type: string, pattern: "^[0-9]+$", description: "The shard's epoch. Ignore a delivery whose epoch is below the highest seen for its shard."}
        Waybill-Results: {type: string, description: "In the message of a join: the `join` of a ResultsRequest."}
        Waybill-Result-Count: {type: string, pattern: "^[0-9]+$", description: "In the message of a join: the number of results."}
        Waybill-Results-Page: {type: string, description: "In the message of a small join, and only in a delivery frame: a ResultsPage with all results, in JSON."}
        Waybill-Results-Omitted: {type: string, const: "true", description: "In a final stage whose execution has not kept all results. It replaces Waybill-Results and Waybill-Result-Count."}
        Waybill-Signal: {type: string, description: "In the message of a wait: the name of the signal that has arrived."}
        Waybill-Skipped: {type: string, pattern: "^[0-9]+$", description: "In the message of a join: the skipped items at any depth; omitted if 0."}
        Waybill-Execution: {type: string, description: "The message's execution. Only for a subscription with `all_executions`."}
        traceparent: {type: string, description: "The W3C trace context. Its parent id is the mesh's delivery span, if the mesh recorded one."}
        Waybill-Group: {type: string}
        Waybill-Priority: {type: string}
        Waybill-Namespace: {type: string, default: default, description: "The namespace of a job's function."}

    ServiceRequestHeaders:
      description: Headers of a request from one service to another. They have no effect on a user's subject.
      type: object
      properties:
        Waybill-User: {type: string, description: "The authenticated user on whose behalf the service sends the request."}

    OutcomeHeaders:
      description: >-
        Without Waybill-Outcome, the outcome is `failed` if Nats-Service-Error is set and `acknowledged` otherwise.
      type: object
      properties:
        Waybill-Outcome: {$ref: "#/components/schemas/Outcome"}
        Waybill-Retry-After-Ms: {type: string, pattern: "^[0-9]+$", description: "With `failed`, the minimum delay before the next attempt. With `snoozed`, the delay."}
        Waybill-Follow-Ups: {type: string, minLength: 1, description: "Marks an acknowledgment whose body is a follow-up frame."}
        Waybill-Error: {type: string, description: "The error text on one line. The body takes precedence."}
        Nats-Service-Error: {type: string}
        Nats-Service-Error-Code: {type: string}
