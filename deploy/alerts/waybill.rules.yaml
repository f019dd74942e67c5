# Alerts on a mesh, for Prometheus; docs/guides/operating.md says more of each metric.
groups:
  - name: waybill
    rules:
      - alert: WaybillDisconnected
        expr: 'waybill_nats_connected == 0'
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'The gateway has no connection to NATS.'
          description: 'Without NATS nothing moves. Look whether NATS runs and can be reached; publishers are refused or wait, nothing that was answered is lost.'
          runbook: docs/guides/operating.md#waybilldisconnected
      - alert: WaybillServiceMissing
        expr: 'absent(waybill_instances{service="router"}) or absent(waybill_instances{service="retry"}) or absent(waybill_instances{service="dlq"}) or absent(waybill_instances{service="registry"})'
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'No {{ $labels.service }} answers.'
          description: 'Start one. Without a router nothing is delivered; without retry failures wait undecided; without dlq dead letters wait where they are; without the registry no worker can join.'
          runbook: docs/guides/operating.md#waybillservicemissing
      - alert: WaybillServiceNotReady
        expr: 'waybill_instances_ready < waybill_instances'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'Not every {{ $labels.service }} is ready.'
          description: '/readyz and `waybill stats` say what it waits for: often a ledger that is damaged, or a NATS with too little room.'
          runbook: docs/guides/operating.md#waybillservicenotready
      - alert: WaybillBrokerAway
        expr: 'waybill_broker_up == 0'
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'The broker {{ $labels.broker }} is away.'
          description: 'Publishes to what is routed to it are refused, what it holds waits there, and how much that is is not known. `waybill broker ls` says why, and its address; the routers connect again by themselves.'
          runbook: docs/guides/operating.md#waybillbrokeraway
      - alert: WaybillBacklogGrows
        expr: 'waybill_ready{service="router"} > 1000 and deriv(waybill_ready{service="router"}[15m]) > 0'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The backlog grows.'
          description: 'More is published than handled. `waybill queue ls` shows where; start more workers, or raise their concurrency.'
          runbook: docs/guides/operating.md#waybillbackloggrows
      - alert: WaybillBacklogStalls
        expr: 'waybill_stalled_seconds{service="router"} > 300'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'In some queue the same message has been the next one for five minutes.'
          description: 'Its workers are all busy, or hang, or there are none: `waybill queue ls` shows queues that hold something and have nothing in flight or no consumers.'
          runbook: docs/guides/operating.md#waybillbacklogstalls
      - alert: WaybillNobodyConsumes
        expr: 'waybill_unattended_queues{service="router"} > 0'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} queues hold messages and have no consumer.'
          description: '`waybill queue ls` shows them. Start their workers; close executions that are over (`waybill execution close`).'
          runbook: docs/guides/operating.md#waybillnobodyconsumes
      - alert: WaybillObserverMissingMessages
        expr: 'increase(waybill_missed_total{service="router"}[15m]) > 0'
        labels: {severity: warning}
        annotations:
          summary: 'An offline observer is missing messages because its retention expired.'
          description: '`waybill observer ls --orphans` shows the missed count. Start the observer with a longer `--retention`, or delete it with `waybill observer rm`.'
          runbook: docs/guides/operating.md#waybillobservermissingmessages
      - alert: WaybillDeadLetters
        expr: 'increase(waybill_route_dead_lettered_total[15m]) > 0'
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.route }} has new dead letters.'
          description: '`waybill dlq ls` shows them with their errors, `waybill why ID` the life of one. Mend the cause, then `waybill dlq redrive`.'
          runbook: docs/guides/operating.md#waybilldeadletters
      - alert: WaybillManyFail
        expr: 'rate(waybill_route_failed_total[10m]) > 0.2 * rate(waybill_route_delivered_total[10m])'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'More than a fifth of the deliveries of {{ $labels.route }} fail.'
          description: 'The workers'' logs, or `waybill retry ls`, have the errors. What fails is tried again; it becomes a dead letter when its tries are spent.'
          runbook: docs/guides/operating.md#waybillmanyfail
      - alert: WaybillSuperseded
        expr: 'increase(waybill_superseded_total[15m]) > 10'
        labels: {severity: info}
        annotations:
          summary: 'Answers of workers came too late to count.'
          description: 'Handlers take longer than their time limit, or lose their connection: the messages were given to others meanwhile. Raise the subscription''s timeout, or look at the network.'
          runbook: docs/guides/operating.md#waybillsuperseded
      - alert: WaybillLost
        expr: 'increase(waybill_lost_total[1h]) > 0'
        labels: {severity: critical}
        annotations:
          summary: 'Something could not be recorded, or a damaged log was opened without what it had.'
          description: 'The services'' logs name the queue and the message, or the ledger. `waybill reconcile` says what is missing.'
          runbook: docs/guides/operating.md#waybilllost
      - alert: WaybillRetryOverdue
        expr: 'waybill_overdue_seconds{service="retry"} > 5'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'What waits for its time is late.'
          description: 'The retry service has no processor, or no router takes what is due. Nothing is lost; look at the load and at /readyz.'
          runbook: docs/guides/operating.md#waybillretryoverdue
      - alert: WaybillHandoverStuck
        expr: 'min_over_time(waybill_moving[10m]) > 0 and max_over_time(waybill_moving[10m]) == min_over_time(waybill_moving[10m])'
        labels: {severity: warning}
        annotations:
          summary: 'Messages that {{ $labels.service }} has decided to hand over do not get there.'
          description: 'The service that is to take them is away or its ledgers have no owner: /readyz, `waybill stats`. They stay where they are, safe, until it is back.'
          runbook: docs/guides/operating.md#waybillhandoverstuck
      - alert: WaybillLedgersMove
        expr: 'increase(waybill_takeovers_total[15m]) > on (service) 3 * (waybill_lanes or waybill_ledgers)'
        labels: {severity: warning}
        annotations:
          summary: 'The ledgers of {{ $labels.service }} change hands again and again.'
          description: 'Instances come and go, or do not get to beat in time: look for restarts, for a starved processor, and at the clocks.'
          runbook: docs/guides/operating.md#waybillledgersmove
      - alert: WaybillPublishesRefused
        expr: 'increase(waybill_refused_total[5m]) > 0'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Publishes are refused.'
          description: 'A quota or the disk is full, an execution is closed, or a publisher sends what it may not. The publisher is told the code; docs/errors.md has the cure for each.'
          runbook: docs/guides/operating.md#waybillpublishesrefused
      - alert: WaybillDiskNearlyFull
        expr: 'waybill_disk_room_bytes < 1e9'
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'Publishes may take less than 1 GB more of the disk.'
          description: 'Make room, or work off what is stored: start workers, redrive or discard dead letters. When nothing is left publishes are refused, and the rest goes on.'
          runbook: docs/guides/operating.md#waybilldisknearlyfull
      - alert: WaybillQuotaNearlyFull
        expr: 'max by (limit) (label_replace(waybill_queue_messages_ratio, "limit", "queue_messages", "", "") or label_replace(waybill_queue_bytes_ratio, "limit", "queue_bytes", "", "") or label_replace(waybill_total_messages_ratio, "limit", "total_messages", "", "") or label_replace(waybill_total_bytes_ratio, "limit", "total_bytes", "", "")) > 0.8'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value | humanizePercentage }} of limits.{{ $labels.limit }} are used.'
          description: 'At the limit publishes are refused with QUOTA_EXCEEDED. `waybill queue ls` shows which queue is full: start workers for it, redrive or discard dead letters, or raise the limit.'
          runbook: docs/guides/operating.md#waybillquotanearlyfull
      - alert: WaybillBacklogNearCapacity
        expr: 'max by (resource) (label_replace(waybill_memory_quota_ratio, "resource", "memory", "", "") or label_replace(waybill_storage_quota_ratio, "resource", "storage", "", "")) > 0.8'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'A backlog uses more than 80% of its {{ $labels.resource }} quota.'
          description: 'Publishes to the fullest queue will soon get QUOTA_EXCEEDED. Find it with `waybill queue ls`, then start workers, discard dead letters, or add memory or storage.'
          runbook: docs/guides/operating.md#waybillbacklognearcapacity
      - alert: WaybillBooksDoNotBalance
        expr: 'waybill_reconcile_gaps > 0'
        labels: {severity: critical}
        annotations:
          summary: 'What was counted and what is held differ in {{ $value }} places.'
          description: '`waybill reconcile` names queue, equation and ledger. Somebody changed the store, or there is a fault in Waybill: keep the data directory and report it.'
          runbook: docs/guides/operating.md#waybillbooksdonotbalance
      - alert: WaybillMessagesMissing
        expr: 'waybill_reconcile_missing_messages > 0'
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} messages are missing from a broker.'
          description: '`waybill reconcile` names the queues. Check the broker for purges, expiry policies and data loss. Restore the messages, or run `waybill reconcile --accept-loss`.'
          runbook: docs/guides/operating.md#waybillmessagesmissing
      - alert: WaybillBooksNotCompared
        expr: 'time() - waybill_reconcile_timestamp_seconds > 3600 or waybill_reconcile_unseen_ledgers > 0'
        labels: {severity: info}
        annotations:
          summary: 'The books have not been compared for an hour, or not all of them.'
          description: 'The gateway does so by itself: its log says why it cannot. `waybill reconcile` does it now.'
          runbook: docs/guides/operating.md#waybillbooksnotcompared
