rule_files: [waybill.rules.yaml]
evaluation_interval: 1m
tests:
  - name: WaybillDisconnected fires
    interval: 1m
    input_series:
      - {series: 'waybill_nats_connected', values: '0x10'}
    alert_rule_test:
      - eval_time: 8m
        alertname: WaybillDisconnected
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: 'The gateway has no connection to NATS.'
              description: 'Without NATS nothing moves. Look whether NATS runs and can be reached; publishers are refused or wait, nothing that was answered is lost.'
              runbook: docs/guides/operating.md#waybilldisconnected
  - name: WaybillDisconnected is quiet
    interval: 1m
    input_series:
      - {series: 'waybill_nats_connected', values: '1x10'}
    alert_rule_test:
      - eval_time: 8m
        alertname: WaybillDisconnected
        exp_alerts: []
  - name: WaybillServiceMissing fires
    interval: 1m
    input_series:
      - {series: 'waybill_instances{service="router"}', values: '1x10'}
      - {series: 'waybill_instances{service="retry"}', values: '1x10'}
      - {series: 'waybill_instances{service="dlq"}', values: '1x10'}
    alert_rule_test:
      - eval_time: 8m
        alertname: WaybillServiceMissing
        exp_alerts:
          - exp_labels: {severity: critical, service: registry}
            exp_annotations:
              summary: 'No registry answers.'
              description: 'Start one. Without a router nothing is delivered; without retry failures wait undecided; without dlq dead letters wait where they are; without the registry no worker can join.'
              runbook: docs/guides/operating.md#waybillservicemissing
  - name: WaybillServiceMissing is quiet
    interval: 1m
    input_series:
      - {series: 'waybill_instances{service="router"}', values: '1x10'}
      - {series: 'waybill_instances{service="retry"}', values: '1x10'}
      - {series: 'waybill_instances{service="dlq"}', values: '1x10'}
      - {series: 'waybill_instances{service="registry"}', values: '1x10'}
    alert_rule_test:
      - eval_time: 8m
        alertname: WaybillServiceMissing
        exp_alerts: []
  - name: WaybillServiceNotReady fires
    interval: 1m
    input_series:
      - {series: 'waybill_instances{service="router"}', values: '2x10'}
      - {series: 'waybill_instances_ready{service="router"}', values: '1x10'}
    alert_rule_test:
      - eval_time: 8m
        alertname: WaybillServiceNotReady
        exp_alerts:
          - exp_labels: {severity: warning, service: router}
            exp_annotations:
              summary: 'Not every router is ready.'
              description: '/readyz and `waybill stats` say what it waits for: often a ledger that is damaged, or a NATS with too little room.'
              runbook: docs/guides/operating.md#waybillservicenotready
  - name: WaybillServiceNotReady is quiet
    interval: 1m
    input_series:
      - {series: 'waybill_instances{service="router"}', values: '2x10'}
      - {series: 'waybill_instances_ready{service="router"}', values: '2x10'}
    alert_rule_test:
      - eval_time: 8m
        alertname: WaybillServiceNotReady
        exp_alerts: []
  - name: WaybillBrokerAway fires
    interval: 1m
    input_series:
      - {series: 'waybill_broker_up{broker="orders"}', values: '1x2 0x10'}
      - {series: 'waybill_broker_up{broker="legacy"}', values: '1x13'}
    alert_rule_test:
      - eval_time: 8m
        alertname: WaybillBrokerAway
        exp_alerts:
          - exp_labels: {severity: critical, broker: orders}
            exp_annotations:
              summary: 'The broker orders is away.'
              description: 'Publishes to what is routed to it are refused, what it holds waits there, and how much that is is not known. `waybill broker ls` says why, and its address; the routers connect again by themselves.'
              runbook: docs/guides/operating.md#waybillbrokeraway
  - name: WaybillBrokerAway is quiet
    interval: 1m
    input_series:
      - {series: 'waybill_broker_up{broker="orders"}', values: '1x5 0 1x10'}
    alert_rule_test:
      - eval_time: 6m
        alertname: WaybillBrokerAway
        exp_alerts: []
  - name: WaybillBacklogGrows fires
    interval: 1m
    input_series:
      - {series: 'waybill_ready{service="router"}', values: '2000+100x40'}
    alert_rule_test:
      - eval_time: 35m
        alertname: WaybillBacklogGrows
        exp_alerts:
          - exp_labels: {severity: warning, service: router}
            exp_annotations:
              summary: 'The backlog grows.'
              description: 'More is published than handled. `waybill queue ls` shows where; start more workers, or raise their concurrency.'
              runbook: docs/guides/operating.md#waybillbackloggrows
  - name: WaybillBacklogGrows is quiet
    interval: 1m
    input_series:
      - {series: 'waybill_ready{service="router"}', values: '2000-10x40'}
    alert_rule_test:
      - eval_time: 35m
        alertname: WaybillBacklogGrows
        exp_alerts: []
  - name: WaybillBacklogStalls fires
    interval: 1m
    input_series:
      - {series: 'waybill_stalled_seconds{service="router"}', values: '0+60x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: WaybillBacklogStalls
        exp_alerts:
          - exp_labels: {severity: warning, service: router}
            exp_annotations:
              summary: 'In some queue the same message has been the next one for five minutes.'
              description: 'Its workers are all busy, or hang, or there are none: `waybill queue ls` shows queues that hold something and have nothing in flight or no consumers.'
              runbook: docs/guides/operating.md#waybillbacklogstalls
  - name: WaybillBacklogStalls is quiet
    interval: 1m
    input_series:
      - {series: 'waybill_stalled_seconds{service="router"}', values: '2x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: WaybillBacklogStalls
        exp_alerts: []
  - name: WaybillNobodyConsumes fires
    interval: 1m
    input_series:
      - {series: 'waybill_unattended_queues{service="router"}', values: '1x40'}
    alert_rule_test:
      - eval_time: 20m
        alertname: WaybillNobodyConsumes
        exp_alerts:
          - exp_labels: {severity: warning, service: router}
            exp_annotations:
              summary: '1 queues hold messages and have no consumer.'
              description: '`waybill queue ls` shows them. Start their workers; close executions that are over (`waybill execution close`).'
              runbook: docs/guides/operating.md#waybillnobodyconsumes
  - name: WaybillNobodyConsumes is quiet
    interval: 1m
    input_series:
      - {series: 'waybill_unattended_queues{service="router"}', values: '0x40'}
    alert_rule_test:
      - eval_time: 20m
        alertname: WaybillNobodyConsumes
        exp_alerts: []
  - name: WaybillObserverMissingMessages fires
    interval: 1m
    input_series:
      - {series: 'waybill_missed_total{service="router"}', values: '0x15 1x10'}
    alert_rule_test:
      - eval_time: 20m
        alertname: WaybillObserverMissingMessages
        exp_alerts:
          - exp_labels: {severity: warning, service: router}
            exp_annotations:
              summary: 'An offline observer is missing messages because its retention expired.'
              description: '`waybill observer ls --orphans` shows the missed count. Start the observer with a longer `--retention`, or delete it with `waybill observer rm`.'
              runbook: docs/guides/operating.md#waybillobservermissingmessages
  - name: WaybillObserverMissingMessages is quiet
    interval: 1m
    input_series:
      - {series: 'waybill_missed_total{service="router"}', values: '5x40'}
    alert_rule_test:
      - eval_time: 20m
        alertname: WaybillObserverMissingMessages
        exp_alerts: []
  - name: WaybillDeadLetters fires
    interval: 1m
    input_series:
      - {series: 'waybill_route_dead_lettered_total{route="parse"}', values: '0+1x20'}
    alert_rule_test:
      - eval_time: 18m
        alertname: WaybillDeadLetters
        exp_alerts:
          - exp_labels: {severity: warning, route: parse}
            exp_annotations:
              summary: 'parse has new dead letters.'
              description: '`waybill dlq ls` shows them with their errors, `waybill why ID` the life of one. Mend the cause, then `waybill dlq redrive`.'
              runbook: docs/guides/operating.md#waybilldeadletters
  - name: WaybillDeadLetters is quiet
    interval: 1m
    input_series:
      - {series: 'waybill_route_dead_lettered_total{route="parse"}', values: '7x20'}
    alert_rule_test:
      - eval_time: 18m
        alertname: WaybillDeadLetters
        exp_alerts: []
  - name: WaybillManyFail fires
    interval: 1m
    input_series:
      - {series: 'waybill_route_failed_total{route="parse"}', values: '0+5x40'}
      - {series: 'waybill_route_delivered_total{route="parse"}', values: '0+10x40'}
    alert_rule_test:
      - eval_time: 30m
        alertname: WaybillManyFail
        exp_alerts:
          - exp_labels: {severity: warning, route: parse}
            exp_annotations:
              summary: 'More than a fifth of the deliveries of parse fail.'
              description: 'The workers'' logs, or `waybill retry ls`, have the errors. What fails is tried again; it becomes a dead letter when its tries are spent.'
              runbook: docs/guides/operating.md#waybillmanyfail
  - name: WaybillManyFail is quiet
    interval: 1m
    input_series:
      - {series: 'waybill_route_failed_total{route="parse"}', values: '0+1x40'}
      - {series: 'waybill_route_delivered_total{route="parse"}', values: '0+10x40'}
    alert_rule_test:
      - eval_time: 30m
        alertname: WaybillManyFail
        exp_alerts: []
  - name: WaybillSuperseded fires
    interval: 1m
    input_series:
      - {series: 'waybill_superseded_total{service="router"}', values: '0+5x20'}
    alert_rule_test:
      - eval_time: 18m
        alertname: WaybillSuperseded
        exp_alerts:
          - exp_labels: {severity: info, service: router}
            exp_annotations:
              summary: 'Answers of workers came too late to count.'
              description: 'Handlers take longer than their time limit, or lose their connection: the messages were given to others meanwhile. Raise the subscription''s timeout, or look at the network.'
              runbook: docs/guides/operating.md#waybillsuperseded
  - name: WaybillSuperseded is quiet
    interval: 1m
    input_series:
      - {series: 'waybill_superseded_total{service="router"}', values: '5x20'}
    alert_rule_test:
      - eval_time: 18m
        alertname: WaybillSuperseded
        exp_alerts: []
  - name: WaybillLost fires
    interval: 1m
    input_series:
      - {series: 'waybill_lost_total{service="router"}', values: '0+1x20'}
    alert_rule_test:
      - eval_time: 18m
        alertname: WaybillLost
        exp_alerts:
          - exp_labels: {severity: critical, service: router}
            exp_annotations:
              summary: 'Something could not be recorded, or a damaged log was opened without what it had.'
              description: 'The services'' logs name the queue and the message, or the ledger. `waybill reconcile` says what is missing.'
              runbook: docs/guides/operating.md#waybilllost
  - name: WaybillLost is quiet
    interval: 1m
    input_series:
      - {series: 'waybill_lost_total{service="router"}', values: '3x20'}
    alert_rule_test:
      - eval_time: 18m
        alertname: WaybillLost
        exp_alerts: []
  - name: WaybillRetryOverdue fires
    interval: 1m
    input_series:
      - {series: 'waybill_overdue_seconds{service="retry"}', values: '0+10x10'}
    alert_rule_test:
      - eval_time: 8m
        alertname: WaybillRetryOverdue
        exp_alerts:
          - exp_labels: {severity: warning, service: retry}
            exp_annotations:
              summary: 'What waits for its time is late.'
              description: 'The retry service has no processor, or no router takes what is due. Nothing is lost; look at the load and at /readyz.'
              runbook: docs/guides/operating.md#waybillretryoverdue
  - name: WaybillRetryOverdue is quiet
    interval: 1m
    input_series:
      - {series: 'waybill_overdue_seconds{service="retry"}', values: '0.01x10'}
    alert_rule_test:
      - eval_time: 8m
        alertname: WaybillRetryOverdue
        exp_alerts: []
  - name: WaybillHandoverStuck fires
    interval: 1m
    input_series:
      - {series: 'waybill_moving{service="dlq"}', values: '4x20'}
    alert_rule_test:
      - eval_time: 12m
        alertname: WaybillHandoverStuck
        exp_alerts:
          - exp_labels: {severity: warning, service: dlq}
            exp_annotations:
              summary: 'Messages that dlq has decided to hand over do not get there.'
              description: 'The service that is to take them is away or its ledgers have no owner: /readyz, `waybill stats`. They stay where they are, safe, until it is back.'
              runbook: docs/guides/operating.md#waybillhandoverstuck
  - name: WaybillHandoverStuck is quiet
    interval: 1m
    input_series:
      - {series: 'waybill_moving{service="dlq"}', values: '0 3 0 2 0 0 0 1 0 0 0 0 0 0 0 0 0 0'}
    alert_rule_test:
      - eval_time: 12m
        alertname: WaybillHandoverStuck
        exp_alerts: []
  - name: WaybillLedgersMove fires
    interval: 1m
    input_series:
      - {series: 'waybill_takeovers_total{service="dlq"}', values: '0+4x20'}
      - {series: 'waybill_ledgers{service="dlq"}', values: '4x20'}
    alert_rule_test:
      - eval_time: 18m
        alertname: WaybillLedgersMove
        exp_alerts:
          - exp_labels: {severity: warning, service: dlq}
            exp_annotations:
              summary: 'The ledgers of dlq change hands again and again.'
              description: 'Instances come and go, or do not get to beat in time: look for restarts, for a starved processor, and at the clocks.'
              runbook: docs/guides/operating.md#waybillledgersmove
  - name: WaybillLedgersMove is quiet
    interval: 1m
    input_series:
      - {series: 'waybill_takeovers_total{service="dlq"}', values: '0x5 4x15'}
      - {series: 'waybill_ledgers{service="dlq"}', values: '4x20'}
    alert_rule_test:
      - eval_time: 18m
        alertname: WaybillLedgersMove
        exp_alerts: []
  - name: WaybillPublishesRefused fires
    interval: 1m
    input_series:
      - {series: 'waybill_refused_total{service="router"}', values: '0+2x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: WaybillPublishesRefused
        exp_alerts:
          - exp_labels: {severity: warning, service: router}
            exp_annotations:
              summary: 'Publishes are refused.'
              description: 'A quota or the disk is full, an execution is closed, or a publisher sends what it may not. The publisher is told the code; docs/errors.md has the cure for each.'
              runbook: docs/guides/operating.md#waybillpublishesrefused
  - name: WaybillPublishesRefused is quiet
    interval: 1m
    input_series:
      - {series: 'waybill_refused_total{service="router"}', values: '9x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: WaybillPublishesRefused
        exp_alerts: []
  - name: WaybillDiskNearlyFull fires
    interval: 1m
    input_series:
      - {series: 'waybill_disk_room_bytes{service="router"}', values: '5e8x10'}
    alert_rule_test:
      - eval_time: 8m
        alertname: WaybillDiskNearlyFull
        exp_alerts:
          - exp_labels: {severity: critical, service: router}
            exp_annotations:
              summary: 'Publishes may take less than 1 GB more of the disk.'
              description: 'Make room, or work off what is stored: start workers, redrive or discard dead letters. When nothing is left publishes are refused, and the rest goes on.'
              runbook: docs/guides/operating.md#waybilldisknearlyfull
  - name: WaybillDiskNearlyFull is quiet
    interval: 1m
    input_series:
      - {series: 'waybill_disk_room_bytes{service="router"}', values: '5e10x10'}
    alert_rule_test:
      - eval_time: 8m
        alertname: WaybillDiskNearlyFull
        exp_alerts: []
  - name: WaybillBacklogNearCapacity fires
    interval: 1m
    input_series:
      - {series: 'waybill_memory_quota_ratio{service="router"}', values: '0.9x20'}
      - {series: 'waybill_storage_quota_ratio{service="router"}', values: '0.2x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: WaybillBacklogNearCapacity
        exp_alerts:
          - exp_labels: {severity: warning, resource: memory}
            exp_annotations:
              summary: 'A backlog uses more than 80% of its memory quota.'
              description: 'Publishes to the fullest queue will soon get QUOTA_EXCEEDED. Find it with `waybill queue ls`, then start workers, discard dead letters, or add memory or storage.'
              runbook: docs/guides/operating.md#waybillbacklognearcapacity
  - name: WaybillBacklogNearCapacity is quiet
    interval: 1m
    input_series:
      - {series: 'waybill_memory_quota_ratio{service="router"}', values: '0.8x20'}
      - {series: 'waybill_storage_quota_ratio{service="router"}', values: '0.2x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: WaybillBacklogNearCapacity
        exp_alerts: []
  - name: WaybillQuotaNearlyFull fires
    interval: 1m
    input_series:
      - {series: 'waybill_queue_messages_ratio{service="router"}', values: '0.9x20'}
      - {series: 'waybill_queue_bytes_ratio{service="router"}', values: '0.2x20'}
      - {series: 'waybill_total_messages_ratio{service="router"}', values: '0x20'}
      - {series: 'waybill_total_bytes_ratio{service="router"}', values: '0.85x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: WaybillQuotaNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, limit: queue_messages}
            exp_annotations:
              summary: '90% of limits.queue_messages are used.'
              description: 'At the limit publishes are refused with QUOTA_EXCEEDED. `waybill queue ls` shows which queue is full: start workers for it, redrive or discard dead letters, or raise the limit.'
              runbook: docs/guides/operating.md#waybillquotanearlyfull
          - exp_labels: {severity: warning, limit: total_bytes}
            exp_annotations:
              summary: '85% of limits.total_bytes are used.'
              description: 'At the limit publishes are refused with QUOTA_EXCEEDED. `waybill queue ls` shows which queue is full: start workers for it, redrive or discard dead letters, or raise the limit.'
              runbook: docs/guides/operating.md#waybillquotanearlyfull
  - name: WaybillQuotaNearlyFull is quiet
    interval: 1m
    input_series:
      - {series: 'waybill_queue_messages_ratio{service="router"}', values: '0.8x20'}
      - {series: 'waybill_queue_bytes_ratio{service="router"}', values: '0x20'}
      - {series: 'waybill_total_messages_ratio{service="router"}', values: '0.5x20'}
      - {series: 'waybill_total_bytes_ratio{service="router"}', values: '0x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: WaybillQuotaNearlyFull
        exp_alerts: []
  - name: WaybillBooksDoNotBalance fires
    interval: 1m
    input_series:
      - {series: 'waybill_reconcile_gaps', values: '1x10'}
    alert_rule_test:
      - eval_time: 8m
        alertname: WaybillBooksDoNotBalance
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: 'What was counted and what is held differ in 1 places.'
              description: '`waybill reconcile` names queue, equation and ledger. Somebody changed the store, or there is a fault in Waybill: keep the data directory and report it.'
              runbook: docs/guides/operating.md#waybillbooksdonotbalance
  - name: WaybillBooksDoNotBalance is quiet
    interval: 1m
    input_series:
      - {series: 'waybill_reconcile_gaps', values: '0x10'}
    alert_rule_test:
      - eval_time: 8m
        alertname: WaybillBooksDoNotBalance
        exp_alerts: []
  - name: WaybillMessagesMissing fires until the loss is accepted
    interval: 1m
    input_series:
      - {series: 'waybill_reconcile_missing_messages', values: '4x5 0x5'}
    alert_rule_test:
      - eval_time: 3m
        alertname: WaybillMessagesMissing
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: '4 messages are missing from a broker.'
              description: '`waybill reconcile` names the queues. Check the broker for purges, expiry policies and data loss. Restore the messages, or run `waybill reconcile --accept-loss`.'
              runbook: docs/guides/operating.md#waybillmessagesmissing
      - eval_time: 9m
        alertname: WaybillMessagesMissing
        exp_alerts: []
  - name: WaybillBooksNotCompared fires
    interval: 1m
    input_series:
      - {series: 'waybill_reconcile_timestamp_seconds', values: '0x80'}
    alert_rule_test:
      - eval_time: 75m
        alertname: WaybillBooksNotCompared
        exp_alerts:
          - exp_labels: {severity: info}
            exp_annotations:
              summary: 'The books have not been compared for an hour, or not all of them.'
              description: 'The gateway does so by itself: its log says why it cannot. `waybill reconcile` does it now.'
              runbook: docs/guides/operating.md#waybillbooksnotcompared
  - name: WaybillBooksNotCompared is quiet
    interval: 1m
    input_series:
      - {series: 'waybill_reconcile_timestamp_seconds', values: '0+60x80'}
    alert_rule_test:
      - eval_time: 75m
        alertname: WaybillBooksNotCompared
        exp_alerts: []
