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
              description: 'No messages can be published or delivered without NATS. Check that NATS is running and reachable. Publishes fail or wait in the meantime; acknowledged messages are not lost.'
              runbook: docs/how-to/runbooks.md#waybilldisconnected
  - name: WaybillDisconnected does not fire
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
              summary: 'No registry instance is responding.'
              description: 'Start an instance. Delivery requires the router, retry decisions require the retry service, dead-lettering requires the dlq service, and worker registration requires the registry.'
              runbook: docs/how-to/runbooks.md#waybillservicemissing
  - name: WaybillServiceMissing does not fire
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
              summary: 'At least one router instance is not ready.'
              description: '/readyz and `waybill mesh stats` show the reason. Common causes are a corrupt ledger and insufficient NATS storage.'
              runbook: docs/how-to/runbooks.md#waybillservicenotready
  - name: WaybillServiceNotReady does not fire
    interval: 1m
    input_series:
      - {series: 'waybill_instances{service="router"}', values: '2x10'}
      - {series: 'waybill_instances_ready{service="router"}', values: '2x10'}
    alert_rule_test:
      - eval_time: 8m
        alertname: WaybillServiceNotReady
        exp_alerts: []
  - name: WaybillBrokerDown fires
    interval: 1m
    input_series:
      - {series: 'waybill_broker_up{broker="orders"}', values: '1x2 0x10'}
      - {series: 'waybill_broker_up{broker="legacy"}', values: '1x13'}
    alert_rule_test:
      - eval_time: 8m
        alertname: WaybillBrokerDown
        exp_alerts:
          - exp_labels: {severity: critical, broker: orders}
            exp_annotations:
              summary: 'Broker orders is unavailable.'
              description: 'Publishes to this broker are rejected, its messages are not delivered, and its queue depths are unknown. `waybill broker ls` shows its address and the error. Routers reconnect automatically.'
              runbook: docs/how-to/runbooks.md#waybillbrokerdown
  - name: WaybillBrokerDown does not fire
    interval: 1m
    input_series:
      - {series: 'waybill_broker_up{broker="orders"}', values: '1x5 0 1x10'}
    alert_rule_test:
      - eval_time: 6m
        alertname: WaybillBrokerDown
        exp_alerts: []
  - name: WaybillBacklogGrowing fires
    interval: 1m
    input_series:
      - {series: 'waybill_messages_ready{service="router"}', values: '2000+100x40'}
      - {series: 'waybill_messages_paused{service="router"}', values: '0x40'}
    alert_rule_test:
      - eval_time: 35m
        alertname: WaybillBacklogGrowing
        exp_alerts:
          - exp_labels: {severity: warning, service: router}
            exp_annotations:
              summary: 'The backlog is growing.'
              description: 'Messages are published faster than they are handled. Find the queue with `waybill queue ls`, then add workers or raise their concurrency. Paused queues do not cause this alert.'
              runbook: docs/how-to/runbooks.md#waybillbackloggrowing
  - name: WaybillBacklogGrowing does not fire
    interval: 1m
    input_series:
      - {series: 'waybill_messages_ready{service="router"}', values: '2000-10x40'}
      - {series: 'waybill_messages_paused{service="router"}', values: '0x40'}
    alert_rule_test:
      - eval_time: 35m
        alertname: WaybillBacklogGrowing
        exp_alerts: []
  - name: WaybillBacklogGrowing fires while another queue is paused
    interval: 1m
    input_series:
      - {series: 'waybill_messages_ready{service="router"}', values: '7000+100x40'}
      - {series: 'waybill_messages_paused{service="router"}', values: '5000x40'}
    alert_rule_test:
      - eval_time: 35m
        alertname: WaybillBacklogGrowing
        exp_alerts:
          - exp_labels: {severity: warning, service: router}
            exp_annotations:
              summary: 'The backlog is growing.'
              description: 'Messages are published faster than they are handled. Find the queue with `waybill queue ls`, then add workers or raise their concurrency. Paused queues do not cause this alert.'
              runbook: docs/how-to/runbooks.md#waybillbackloggrowing
  - name: WaybillBacklogGrowing ignores the growth of a paused queue
    interval: 1m
    input_series:
      - {series: 'waybill_messages_ready{service="router"}', values: '7000+100x40'}
      - {series: 'waybill_messages_paused{service="router"}', values: '5000+100x40'}
    alert_rule_test:
      - eval_time: 35m
        alertname: WaybillBacklogGrowing
        exp_alerts: []
  - name: WaybillBacklogGrowing ignores the size of a paused queue
    interval: 1m
    input_series:
      - {series: 'waybill_messages_ready{service="router"}', values: '5000+10x40'}
      - {series: 'waybill_messages_paused{service="router"}', values: '5000x40'}
    alert_rule_test:
      - eval_time: 35m
        alertname: WaybillBacklogGrowing
        exp_alerts: []
  - name: WaybillBacklogGrowing does not fire while a resumed queue drains
    interval: 1m
    input_series:
      - {series: 'waybill_messages_ready{service="router"}', values: '5000+100x20 6990-10x30'}
      - {series: 'waybill_messages_paused{service="router"}', values: '5000+100x20 0x30'}
    alert_rule_test:
      - eval_time: 35m
        alertname: WaybillBacklogGrowing
        exp_alerts: []
      - eval_time: 36m
        alertname: WaybillBacklogGrowing
        exp_alerts: []
      - eval_time: 37m
        alertname: WaybillBacklogGrowing
        exp_alerts: []
  - name: WaybillQueueStalled fires
    interval: 1m
    input_series:
      - {series: 'waybill_stalled_seconds{service="router"}', values: '0+60x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: WaybillQueueStalled
        exp_alerts:
          - exp_labels: {severity: warning, service: router}
            exp_annotations:
              summary: 'The message at the head of a queue has not changed for five minutes.'
              description: 'The workers of the queue are busy, hung or absent. In `waybill queue ls`, look for queues with a backlog and either no messages in flight or no consumers.'
              runbook: docs/how-to/runbooks.md#waybillqueuestalled
  - name: WaybillQueueStalled does not fire
    interval: 1m
    input_series:
      - {series: 'waybill_stalled_seconds{service="router"}', values: '2x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: WaybillQueueStalled
        exp_alerts: []
  - name: WaybillDeliveryStalled fires for a lasting stall only
    interval: 1m
    input_series:
      - {series: 'waybill_queues_stalled{cause="consumer_refused"}', values: '0 2x5 0x5'}
      - {series: 'waybill_queues_stalled{cause="group_blocked"}', values: '0 0 0 0 1 1 0x6'}
      - {series: 'waybill_queues_stalled{cause="unknown"}', values: '0x12'}
    alert_rule_test:
      - eval_time: 5m
        alertname: WaybillDeliveryStalled
        exp_alerts:
          - exp_labels: {severity: warning, cause: consumer_refused}
            exp_annotations:
              summary: 'Queues are stalled with the cause consumer_refused.'
              description: 'The queues have ready messages and idle workers, but deliver nothing. `waybill queue ls` lists them with the details and the remedy.'
              runbook: docs/how-to/runbooks.md#waybilldeliverystalled
      - eval_time: 8m
        alertname: WaybillDeliveryStalled
        exp_alerts: []
  - name: WaybillOldMessages fires
    interval: 1m
    input_series:
      - {series: 'waybill_route_oldest_ready_seconds{route="parse"}', values: '1200x30'}
    alert_rule_test:
      - eval_time: 20m
        alertname: WaybillOldMessages
        exp_alerts:
          - exp_labels: {severity: warning, route: parse}
            exp_annotations:
              summary: 'A message on parse has been waiting for 20m 0s.'
              description: 'The workers of the route are too few, hung or absent. Find its queues with `waybill queue ls`, then start or add workers. Paused queues do not cause this alert.'
              runbook: docs/how-to/runbooks.md#waybilloldmessages
  - name: WaybillOldMessages does not fire
    interval: 1m
    input_series:
      - {series: 'waybill_route_oldest_ready_seconds{route="parse"}', values: '0+60x16 0x14'}
    alert_rule_test:
      - eval_time: 20m
        alertname: WaybillOldMessages
        exp_alerts: []
  - name: WaybillQueuePaused fires
    interval: 1m
    input_series:
      - {series: 'waybill_route_queues_paused{route="parse"}', values: '1x70'}
    alert_rule_test:
      - eval_time: 65m
        alertname: WaybillQueuePaused
        exp_alerts:
          - exp_labels: {severity: info, route: parse}
            exp_annotations:
              summary: 'A queue of parse has been paused for an hour.'
              description: 'The queue delivers nothing, and the alerts for a growing or stalled backlog ignore it. Find it with `waybill queue ls`, then run `waybill queue resume` when the cause is fixed.'
              runbook: docs/how-to/runbooks.md#waybillqueuepaused
  - name: WaybillQueuePaused does not fire
    interval: 1m
    input_series:
      - {series: 'waybill_route_queues_paused{route="parse"}', values: '1x50 0x20'}
    alert_rule_test:
      - eval_time: 65m
        alertname: WaybillQueuePaused
        exp_alerts: []
  - name: WaybillNoConsumers fires
    interval: 1m
    input_series:
      - {series: 'waybill_queues_without_consumers{service="router"}', values: '1x40'}
    alert_rule_test:
      - eval_time: 20m
        alertname: WaybillNoConsumers
        exp_alerts:
          - exp_labels: {severity: warning, service: router}
            exp_annotations:
              summary: '1 queues have messages but no consumers.'
              description: 'Find them with `waybill queue ls`. Start their workers, or close finished executions with `waybill execution close`.'
              runbook: docs/how-to/runbooks.md#waybillnoconsumers
  - name: WaybillNoConsumers does not fire
    interval: 1m
    input_series:
      - {series: 'waybill_queues_without_consumers{service="router"}', values: '0x40'}
    alert_rule_test:
      - eval_time: 20m
        alertname: WaybillNoConsumers
        exp_alerts: []
  - name: WaybillObserverOffline fires
    interval: 1m
    input_series:
      - {series: 'waybill_observer_offline_seconds{service="router"}', values: '0+60x70'}
    alert_rule_test:
      - eval_time: 61m
        alertname: WaybillObserverOffline
        exp_alerts:
          - exp_labels: {severity: warning, service: router}
            exp_annotations:
              summary: 'An observer has been offline for over an hour, and its queue still receives the topic.'
              description: 'Find it with `waybill observer ls`. Start it, or run `waybill observer expire` or `waybill observer rm` before its backlog makes publishes fail.'
              runbook: docs/how-to/runbooks.md#waybillobserveroffline
  - name: WaybillObserverOffline does not fire
    interval: 1m
    input_series:
      - {series: 'waybill_observer_offline_seconds{service="router"}', values: '0+60x70'}
    alert_rule_test:
      - eval_time: 59m
        alertname: WaybillObserverOffline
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
              runbook: docs/how-to/runbooks.md#waybillobservermissingmessages
  - name: WaybillObserverMissingMessages does not fire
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
              description: '`waybill dlq ls` lists the dead letters with their errors, and `waybill message history ID` shows the history of a message. Fix the cause, then run `waybill dlq redrive`.'
              runbook: docs/how-to/runbooks.md#waybilldeadletters
  - name: WaybillDeadLetters does not fire
    interval: 1m
    input_series:
      - {series: 'waybill_route_dead_lettered_total{route="parse"}', values: '7x20'}
    alert_rule_test:
      - eval_time: 18m
        alertname: WaybillDeadLetters
        exp_alerts: []
  - name: WaybillDeadLetters fires for a route whose first sample is 1
    interval: 1m
    input_series:
      - {series: 'waybill_route_dead_lettered_total{route="parse"}', values: '_x10 1x20'}
      - {series: 'waybill_route_last_dead_letter_timestamp_seconds{route="parse"}', values: '_x10 600x20'}
    alert_rule_test:
      - eval_time: 10m
        alertname: WaybillDeadLetters
        exp_alerts:
          - exp_labels: {severity: warning, route: parse}
            exp_annotations:
              summary: 'parse has new dead letters.'
              description: '`waybill dlq ls` lists the dead letters with their errors, and `waybill message history ID` shows the history of a message. Fix the cause, then run `waybill dlq redrive`.'
              runbook: docs/how-to/runbooks.md#waybilldeadletters
      - eval_time: 26m
        alertname: WaybillDeadLetters
        exp_alerts: []
  - name: WaybillRestorePaused fires once for two gateways
    interval: 1m
    input_series:
      - {series: 'waybill_restore_paused{instance="a", service="registry"}', values: '1x10'}
      - {series: 'waybill_restore_paused{instance="b", service="registry"}', values: '1x10'}
    alert_rule_test:
      - eval_time: 6m
        alertname: WaybillRestorePaused
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: 'The mesh was restored from a backup and is paused.'
              description: 'It accepts and delivers no message. Unless this is a drill, stop the original mesh and run `waybill mesh resume --nats URL` with the address of this mesh.'
              runbook: docs/how-to/runbooks.md#waybillrestorepaused
  - name: WaybillRunFailed fires once for two gateways
    interval: 1m
    input_series:
      - {series: 'waybill_runs_last_failure_timestamp_seconds{instance="a", application="shop"}', values: '_x10 600x20'}
      - {series: 'waybill_runs_last_failure_timestamp_seconds{instance="b", application="shop"}', values: '_x10 600x20'}
    alert_rule_test:
      - eval_time: 9m
        alertname: WaybillRunFailed
        exp_alerts: []
      - eval_time: 20m
        alertname: WaybillRunFailed
        exp_alerts:
          - exp_labels: {severity: warning, application: shop}
            exp_annotations:
              summary: 'A run of shop has failed or exceeded its deadline.'
              description: 'Find it with `waybill execution ls`, and the cause with `waybill execution show`. Fix the cause, then redrive or skip its failed items, or rerun it.'
              runbook: docs/how-to/runbooks.md#waybillrunfailed
      - eval_time: 26m
        alertname: WaybillRunFailed
        exp_alerts: []
  - name: WaybillRunExpiring fires once for two gateways
    interval: 1m
    input_series:
      - {series: 'waybill_runs_next_expiry_timestamp_seconds{instance="a", application="shop"}', values: '87000x30'}
      - {series: 'waybill_runs_next_expiry_timestamp_seconds{instance="b", application="shop"}', values: '87000x30'}
    alert_rule_test:
      - eval_time: 9m
        alertname: WaybillRunExpiring
        exp_alerts: []
      - eval_time: 11m
        alertname: WaybillRunExpiring
        exp_alerts:
          - exp_labels: {severity: warning, application: shop}
            exp_annotations:
              summary: 'A failed run of shop can be resumed for less than a day.'
              description: 'After that, it can only be run again from its start. Find it with `waybill execution ls --state failed`, then redrive or skip its failed items, or cancel it.'
              runbook: docs/how-to/runbooks.md#waybillrunexpiring
  - name: WaybillScheduleSkipping fires once for two gateways
    interval: 1m
    input_series:
      - {series: 'waybill_schedule_last_skip_timestamp_seconds{instance="a", schedule="nightly"}', values: '_x10 600x20'}
      - {series: 'waybill_schedule_last_skip_timestamp_seconds{instance="b", schedule="nightly"}', values: '_x10 600x20'}
    alert_rule_test:
      - eval_time: 20m
        alertname: WaybillScheduleSkipping
        exp_alerts:
          - exp_labels: {severity: warning, schedule: nightly}
            exp_annotations:
              summary: 'The schedule nightly has skipped a tick.'
              description: 'Its previous job or run was unfinished. `waybill schedule ls` counts the skipped ticks. Check whether the work is stuck, has no worker, or takes longer than the interval.'
              runbook: docs/how-to/runbooks.md#waybillscheduleskipping
      - eval_time: 26m
        alertname: WaybillScheduleSkipping
        exp_alerts: []
  - name: WaybillScheduleMissingTicks fires once for two gateways
    interval: 1m
    input_series:
      - {series: 'waybill_schedule_last_error_timestamp_seconds{instance="a", schedule="nightly"}', values: '_x10 600x20'}
      - {series: 'waybill_schedule_last_error_timestamp_seconds{instance="b", schedule="nightly"}', values: '_x10 600x20'}
    alert_rule_test:
      - eval_time: 20m
        alertname: WaybillScheduleMissingTicks
        exp_alerts:
          - exp_labels: {severity: warning, schedule: nightly}
            exp_annotations:
              summary: 'The schedule nightly cannot publish a tick, or has missed ticks.'
              description: '`waybill schedule ls` shows the error. Repair its destination, and run the work of the missed ticks yourself if you need it.'
              runbook: docs/how-to/runbooks.md#waybillschedulemissingticks
      - eval_time: 26m
        alertname: WaybillScheduleMissingTicks
        exp_alerts: []
  - name: WaybillDeadLetterBacklog fires
    interval: 1m
    input_series:
      - {series: 'waybill_route_messages_dead{route="parse"}', values: '150x40'}
    alert_rule_test:
      - eval_time: 35m
        alertname: WaybillDeadLetterBacklog
        exp_alerts:
          - exp_labels: {severity: warning, route: parse}
            exp_annotations:
              summary: 'parse has 150 dead letters.'
              description: '`waybill dlq causes` groups them by error. Fix each cause and run `waybill dlq redrive`, or run `waybill dlq discard`.'
              runbook: docs/how-to/runbooks.md#waybilldeadletterbacklog
  - name: WaybillDeadLetterBacklog does not fire
    interval: 1m
    input_series:
      - {series: 'waybill_route_messages_dead{route="parse"}', values: '150x20 0x20'}
    alert_rule_test:
      - eval_time: 35m
        alertname: WaybillDeadLetterBacklog
        exp_alerts: []
  - name: WaybillHighFailureRate fires
    interval: 1m
    input_series:
      - {series: 'waybill_route_failed_total{route="parse"}', values: '0+5x40'}
      - {series: 'waybill_route_delivered_total{route="parse"}', values: '0+10x40'}
    alert_rule_test:
      - eval_time: 30m
        alertname: WaybillHighFailureRate
        exp_alerts:
          - exp_labels: {severity: warning, route: parse}
            exp_annotations:
              summary: 'More than 20% of deliveries on parse are failing.'
              description: 'Check the worker logs or `waybill message delayed ls` for the errors. Failed messages are retried, and are dead-lettered when their attempts are exhausted.'
              runbook: docs/how-to/runbooks.md#waybillhighfailurerate
  - name: WaybillHighFailureRate does not fire
    interval: 1m
    input_series:
      - {series: 'waybill_route_failed_total{route="parse"}', values: '0+1x40'}
      - {series: 'waybill_route_delivered_total{route="parse"}', values: '0+10x40'}
    alert_rule_test:
      - eval_time: 30m
        alertname: WaybillHighFailureRate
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
              summary: 'Workers reported outcomes too late, and the outcomes were ignored.'
              description: 'Handlers exceeded their timeout or workers lost their connection, so the messages were reassigned. Raise the subscription timeout or check the network.'
              runbook: docs/how-to/runbooks.md#waybillsuperseded
  - name: WaybillSuperseded does not fire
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
              summary: 'A write could not be recorded, or a corrupt ledger was opened with data loss.'
              description: 'The service logs identify the queue and message, or the ledger. Run `waybill mesh reconcile` to list the missing data.'
              runbook: docs/how-to/runbooks.md#waybilllost
  - name: WaybillLost does not fire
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
              summary: 'Delayed messages are overdue.'
              description: 'The retry service is short of CPU, or no router is accepting due messages. No messages are lost. Check the CPU load and /readyz.'
              runbook: docs/how-to/runbooks.md#waybillretryoverdue
  - name: WaybillRetryOverdue does not fire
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
      - {series: 'waybill_messages_in_handover{service="dlq"}', values: '4x20'}
    alert_rule_test:
      - eval_time: 12m
        alertname: WaybillHandoverStuck
        exp_alerts:
          - exp_labels: {severity: warning, service: dlq}
            exp_annotations:
              summary: 'Handovers from dlq are not completing.'
              description: 'The receiving service is unavailable or its shards have no owner. Check /readyz and `waybill mesh stats`. The messages remain stored until the service recovers.'
              runbook: docs/how-to/runbooks.md#waybillhandoverstuck
  - name: WaybillHandoverStuck does not fire
    interval: 1m
    input_series:
      - {series: 'waybill_messages_in_handover{service="dlq"}', values: '0 3 0 2 0 0 0 1 0 0 0 0 0 0 0 0 0 0'}
    alert_rule_test:
      - eval_time: 12m
        alertname: WaybillHandoverStuck
        exp_alerts: []
  - name: WaybillFrequentFailovers fires
    interval: 1m
    input_series:
      - {series: 'waybill_failovers_total{instance="a", service="dlq"}', values: '0+4x20'}
      - {series: 'waybill_failovers_total{instance="b", service="dlq"}', values: '0+4x20'}
      - {series: 'waybill_shards{instance="a", service="dlq"}', values: '4x20'}
      - {series: 'waybill_shards{instance="b", service="dlq"}', values: '4x20'}
    alert_rule_test:
      - eval_time: 18m
        alertname: WaybillFrequentFailovers
        exp_alerts:
          - exp_labels: {severity: warning, service: dlq}
            exp_annotations:
              summary: 'The dlq shards are failing over repeatedly.'
              description: 'Instances are restarting or missing heartbeats. Check for restarts, CPU starvation and clock skew.'
              runbook: docs/how-to/runbooks.md#waybillfrequentfailovers
  - name: WaybillFrequentFailovers does not fire
    interval: 1m
    input_series:
      - {series: 'waybill_failovers_total{service="dlq"}', values: '0x5 4x15'}
      - {series: 'waybill_shards{service="dlq"}', values: '4x20'}
    alert_rule_test:
      - eval_time: 18m
        alertname: WaybillFrequentFailovers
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
              summary: 'Publishes are being rejected.'
              description: 'A quota or the disk is full, an execution is closed, or a producer is sending invalid messages. The producer receives an error code; docs/reference/errors.md gives the remedy for each code.'
              runbook: docs/how-to/runbooks.md#waybillpublishesrefused
  - name: WaybillPublishesRefused does not fire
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
      - {series: 'waybill_disk_available_bytes{service="router"}', values: '5e8x10'}
    alert_rule_test:
      - eval_time: 8m
        alertname: WaybillDiskNearlyFull
        exp_alerts:
          - exp_labels: {severity: critical, service: router}
            exp_annotations:
              summary: 'Less than 1 GB of disk space remains for new messages.'
              description: 'Free disk space, or reduce the backlog by starting workers and by redriving or discarding dead letters. When the space runs out, publishes are rejected but other operations continue.'
              runbook: docs/how-to/runbooks.md#waybilldisknearlyfull
  - name: WaybillDiskNearlyFull does not fire
    interval: 1m
    input_series:
      - {series: 'waybill_disk_available_bytes{service="router"}', values: '5e10x10'}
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
              runbook: docs/how-to/runbooks.md#waybillbacklognearcapacity
  - name: WaybillBacklogNearCapacity does not fire
    interval: 1m
    input_series:
      - {series: 'waybill_memory_quota_ratio{service="router"}', values: '0.8x20'}
      - {series: 'waybill_storage_quota_ratio{service="router"}', values: '0.2x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: WaybillBacklogNearCapacity
        exp_alerts: []
  - name: WaybillHistoryNearCapacity fires
    interval: 1m
    input_series:
      - {series: 'waybill_history_quota_ratio{service="router"}', values: '0.6x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: WaybillHistoryNearCapacity
        exp_alerts:
          - exp_labels: {severity: warning, service: router}
            exp_annotations:
              summary: 'Finished executions and kept results use 60% of a quota.'
              description: 'Nothing is deleted before its retention ends, so new work gets QUOTA_EXCEEDED once the quota is full. Delete history with `waybill execution prune --application NAME --older-than 12h`, lower the retention, or add memory or storage.'
              runbook: docs/how-to/runbooks.md#waybillhistorynearcapacity
  - name: WaybillHistoryNearCapacity does not fire
    interval: 1m
    input_series:
      - {series: 'waybill_history_quota_ratio{service="router"}', values: '0.5x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: WaybillHistoryNearCapacity
        exp_alerts: []
  - name: WaybillQuotaNearlyFull fires
    interval: 1m
    input_series:
      - {series: 'waybill_queue_messages_ratio{service="router"}', values: '0.9x20'}
      - {series: 'waybill_queue_bytes_ratio{service="router"}', values: '0.85x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: WaybillQuotaNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, limit: queue_messages}
            exp_annotations:
              summary: '90% of limits.queue_messages are used.'
              description: 'At the limit, publishes are rejected with QUOTA_EXCEEDED. Find the full queue with `waybill queue ls`, then start workers, redrive or discard dead letters, or raise the limit.'
              runbook: docs/how-to/runbooks.md#waybillquotanearlyfull
          - exp_labels: {severity: warning, limit: queue_bytes}
            exp_annotations:
              summary: '85% of limits.queue_bytes are used.'
              description: 'At the limit, publishes are rejected with QUOTA_EXCEEDED. Find the full queue with `waybill queue ls`, then start workers, redrive or discard dead letters, or raise the limit.'
              runbook: docs/how-to/runbooks.md#waybillquotanearlyfull
  - name: WaybillQuotaNearlyFull does not fire
    interval: 1m
    input_series:
      - {series: 'waybill_queue_messages_ratio{service="router"}', values: '0.8x20'}
      - {series: 'waybill_queue_bytes_ratio{service="router"}', values: '0x20'}
    alert_rule_test:
      - eval_time: 15m
        alertname: WaybillQuotaNearlyFull
        exp_alerts: []
  - name: WaybillReconcileMismatch fires
    interval: 1m
    input_series:
      - {series: 'waybill_reconcile_gaps', values: '1x10'}
    alert_rule_test:
      - eval_time: 8m
        alertname: WaybillReconcileMismatch
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: 'Reconciliation found 1 mismatches between counters and stored messages.'
              description: '`waybill mesh reconcile` shows the queue, equation and ledger. The cause is an external change to the store or a bug in Waybill. Keep the data directory and report the problem.'
              runbook: docs/how-to/runbooks.md#waybillreconcilemismatch
  - name: WaybillReconcileMismatch does not fire
    interval: 1m
    input_series:
      - {series: 'waybill_reconcile_gaps', values: '0x10'}
    alert_rule_test:
      - eval_time: 8m
        alertname: WaybillReconcileMismatch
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
              description: '`waybill mesh reconcile` names the queues. Check the broker for purges, expiry policies and data loss. Restore the messages, or run `waybill mesh reconcile --accept-loss`.'
              runbook: docs/how-to/runbooks.md#waybillmessagesmissing
      - eval_time: 9m
        alertname: WaybillMessagesMissing
        exp_alerts: []
  - name: WaybillReconcileStale fires
    interval: 1m
    input_series:
      - {series: 'waybill_reconcile_timestamp_seconds', values: '0x80'}
    alert_rule_test:
      - eval_time: 75m
        alertname: WaybillReconcileStale
        exp_alerts:
          - exp_labels: {severity: info}
            exp_annotations:
              summary: 'Reconciliation has not run for an hour, or did not cover all shards.'
              description: 'The gateway reconciles periodically; check its log for errors. Run `waybill mesh reconcile` to reconcile now.'
              runbook: docs/how-to/runbooks.md#waybillreconcilestale
  - name: WaybillReconcileStale does not fire
    interval: 1m
    input_series:
      - {series: 'waybill_reconcile_timestamp_seconds', values: '0+60x80'}
    alert_rule_test:
      - eval_time: 75m
        alertname: WaybillReconcileStale
        exp_alerts: []
  - name: WaybillReplicaUnhealthy fires once per offline or lagging node, but not for a restart
    interval: 1m
    input_series:
      - {series: 'waybill_cluster_node_online{node="n1"}', values: '1 0 0 1x10'}
      - {series: 'waybill_cluster_replica_current{node="n1",store="A"}', values: '1 0 0 0 1x10'}
      - {series: 'waybill_cluster_node_online{node="n2"}', values: '1x12'}
      - {series: 'waybill_cluster_replica_current{node="n2",store="A"}', values: '0x12'}
      - {series: 'waybill_cluster_replica_current{node="n2",store="B"}', values: '0x12'}
      - {series: 'waybill_cluster_node_online{node="n3"}', values: '0x12'}
    alert_rule_test:
      - eval_time: 3m
        alertname: WaybillReplicaUnhealthy
        exp_alerts: []
      - eval_time: 7m
        alertname: WaybillReplicaUnhealthy
        exp_alerts:
          - exp_labels: {severity: warning, node: n2}
            exp_annotations:
              summary: 'Node n2 is offline or has a lagging replica.'
              description: 'Another node failure could stop the mesh. `waybill cluster status` shows the affected stores. Restart or replace the node, or check its disk and network.'
              runbook: docs/how-to/runbooks.md#waybillreplicaunhealthy
          - exp_labels: {severity: warning, node: n3}
            exp_annotations:
              summary: 'Node n3 is offline or has a lagging replica.'
              description: 'Another node failure could stop the mesh. `waybill cluster status` shows the affected stores. Restart or replace the node, or check its disk and network.'
              runbook: docs/how-to/runbooks.md#waybillreplicaunhealthy
  - name: WaybillNodeImpaired fires for slow nodes and wrong clocks, even if a node misses reports
    interval: 1m
    input_series:
      - {series: 'waybill_cluster_node_fault{node="n1",kind="slow"}', values: '1 0 1 0 1 0'}
      - {series: 'waybill_cluster_node_fault{node="n2",kind="clock"}', values: '1x10'}
      - {series: 'waybill_cluster_node_fault{node="n3",kind="slow"}', values: '0x10'}
      - {series: 'waybill_cluster_node_fault{node="n3",kind="space"}', values: '1x10'}
    alert_rule_test:
      - eval_time: 1m
        alertname: WaybillNodeImpaired
        exp_alerts: []
      - eval_time: 5m
        alertname: WaybillNodeImpaired
        exp_alerts:
          - exp_labels: {severity: warning, node: n1, kind: slow}
            exp_annotations:
              summary: 'Node n1 has the fault "slow".'
              description: 'The node is much slower than the others, its disk fails, or its clock is wrong. A slow node is on standby unless the quorum needs it. `waybill cluster status` shows the measurement.'
              runbook: docs/how-to/runbooks.md#waybillnodeimpaired
          - exp_labels: {severity: warning, node: n2, kind: clock}
            exp_annotations:
              summary: 'Node n2 has the fault "clock".'
              description: 'The node is much slower than the others, its disk fails, or its clock is wrong. A slow node is on standby unless the quorum needs it. `waybill cluster status` shows the measurement.'
              runbook: docs/how-to/runbooks.md#waybillnodeimpaired
  - name: WaybillClockWrong fires for a clock that stays wrong
    interval: 1m
    input_series:
      - {series: 'waybill_cluster_wrong_clocks', values: '1 0 2x5'}
    alert_rule_test:
      - eval_time: 3m
        alertname: WaybillClockWrong
        exp_alerts: []
      - eval_time: 5m
        alertname: WaybillClockWrong
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations:
              summary: 'A service instance or an external NATS server has a wrong clock.'
              description: 'The mesh ignores that clock. `waybill cluster status` names it. Repair the time synchronization of its host.'
              runbook: docs/how-to/runbooks.md#waybillclockwrong
  - name: WaybillDataDamaged fires only for the affected series
    interval: 1m
    input_series:
      - {series: 'waybill_cluster_node_fault{node="n1",kind="damage"}', values: '1x10'}
      - {series: 'waybill_cluster_node_fault{node="n2",kind="damage"}', values: '0x10'}
    alert_rule_test:
      - eval_time: 1m
        alertname: WaybillDataDamaged
        exp_alerts: []
      - eval_time: 5m
        alertname: WaybillDataDamaged
        exp_alerts:
          - exp_labels: {severity: critical, node: n1}
            exp_annotations:
              summary: 'Node n1 has damaged data.'
              description: '`waybill cluster status` names the file and what the node is waiting for. Do not delete any data directory before `waybill cluster verify` succeeds.'
              runbook: docs/how-to/runbooks.md#waybilldatadamaged
  - name: WaybillNodeRepaired fires only for the affected series
    interval: 1m
    input_series:
      - {series: 'waybill_cluster_node_repaired_timestamp_seconds{node="n1"}', values: '1x10'}
      - {series: 'waybill_cluster_node_repaired_timestamp_seconds{node="n2"}', values: '-90000x10'}
    alert_rule_test:
      - eval_time: 1m
        alertname: WaybillNodeRepaired
        exp_alerts: []
      - eval_time: 5m
        alertname: WaybillNodeRepaired
        exp_alerts:
          - exp_labels: {severity: warning, node: n1}
            exp_annotations:
              summary: 'Node n1 has replaced damaged data.'
              description: 'The node has copied its data from the other nodes. Check its disk, and run `waybill cluster verify`.'
              runbook: docs/how-to/runbooks.md#waybillnoderepaired
  - name: WaybillCertificateExpiring fires only for the affected series
    interval: 1m
    input_series:
      - {series: 'waybill_certificate_expiry_timestamp_seconds{node="n1",certificate="server"}', values: '1000000x10'}
      - {series: 'waybill_certificate_expiry_timestamp_seconds{node="n2",certificate="node"}', values: '2000000x10'}
    alert_rule_test:
      - eval_time: 1m
        alertname: WaybillCertificateExpiring
        exp_alerts: []
      - eval_time: 5m
        alertname: WaybillCertificateExpiring
        exp_alerts:
          - exp_labels: {severity: warning, certificate: server}
            exp_annotations:
              summary: 'The server certificate expires within 14 days.'
              description: 'New connections fail once it has expired. Renew it, for example with `waybill init --renew-certificate`.'
              runbook: docs/how-to/runbooks.md#waybillcertificateexpiring
  - name: WaybillStoreUnavailable fires until the stores have leaders
    interval: 1m
    input_series:
      - {series: 'waybill_cluster_store_has_leader{store="A"}', values: '0x5 1x5'}
      - {series: 'waybill_cluster_store_has_leader{store="B"}', values: '0x5 1x5'}
    alert_rule_test:
      - eval_time: 3m
        alertname: WaybillStoreUnavailable
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations:
              summary: '2 stores have no leader.'
              description: 'The cluster has probably lost its quorum, so publishes fail. `waybill cluster status` shows the offline nodes. Start them with their data directories.'
              runbook: docs/how-to/runbooks.md#waybillstoreunavailable
      - eval_time: 9m
        alertname: WaybillStoreUnavailable
        exp_alerts: []
