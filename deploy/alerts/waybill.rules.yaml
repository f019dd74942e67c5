# Prometheus alerting rules for Waybill. docs/reference/metrics.md describes each metric.
# Every gateway reports the whole mesh, so a rule must match series on all their labels, or aggregate them first.
groups:
  - name: waybill
    rules:
      - alert: WaybillDisconnected
        expr: 'waybill_nats_connected == 0'
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'The gateway has no connection to NATS.'
          description: 'No messages can be published or delivered without NATS. Check that NATS is running and reachable. Publishes fail or wait in the meantime; acknowledged messages are not lost.'
          runbook: docs/how-to/runbooks.md#waybilldisconnected
      - alert: WaybillServiceMissing
        expr: 'absent(waybill_instances{service="router"}) or absent(waybill_instances{service="retry"}) or absent(waybill_instances{service="dlq"}) or absent(waybill_instances{service="registry"})'
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'No {{ $labels.service }} instance is responding.'
          description: 'Start an instance. Delivery requires the router, retry decisions require the retry service, dead-lettering requires the dlq service, and worker registration requires the registry.'
          runbook: docs/how-to/runbooks.md#waybillservicemissing
      - alert: WaybillServiceNotReady
        expr: 'waybill_instances_ready < waybill_instances'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'At least one {{ $labels.service }} instance is not ready.'
          description: '/readyz and `waybill mesh stats` show the reason. Common causes are a corrupt ledger and insufficient NATS storage.'
          runbook: docs/how-to/runbooks.md#waybillservicenotready
      - alert: WaybillRestorePaused
        expr: 'max without (instance, pod, service) (waybill_restore_paused) > 0'
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'The mesh was restored from a backup and is paused.'
          description: 'It accepts and delivers no message. Unless this is a drill, stop the original mesh and run `waybill mesh resume --nats URL` with the address of this mesh.'
          runbook: docs/how-to/runbooks.md#waybillrestorepaused
      - alert: WaybillReplicaUnhealthy
        expr: 'min by (node) (waybill_cluster_replica_current or waybill_cluster_node_online) == 0'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.node }} is offline or has a lagging replica.'
          description: 'Another node failure could stop the mesh. `waybill cluster status` shows the affected stores. Restart or replace the node, or check its disk and network.'
          runbook: docs/how-to/runbooks.md#waybillreplicaunhealthy
      - alert: WaybillNodeImpaired
        expr: 'max by (node, kind) (max_over_time(waybill_cluster_node_fault{kind=~"slow|disk|clock"}[5m])) == 1'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.node }} has the fault "{{ $labels.kind }}".'
          description: 'The node is much slower than the others, its disk fails, or its clock is wrong. A slow node is on standby unless the quorum needs it. `waybill cluster status` shows the measurement.'
          runbook: docs/how-to/runbooks.md#waybillnodeimpaired
      - alert: WaybillClockWrong
        expr: 'max(waybill_cluster_wrong_clocks) > 0'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'A service instance or an external NATS server has a wrong clock.'
          description: 'The mesh ignores that clock. `waybill cluster status` names it. Repair the time synchronization of its host.'
          runbook: docs/how-to/runbooks.md#waybillclockwrong
      - alert: WaybillDataDamaged
        expr: 'max by (node) (waybill_cluster_node_fault{kind="damage"}) == 1'
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: 'Node {{ $labels.node }} has damaged data.'
          description: '`waybill cluster status` names the file and what the node is waiting for. Do not delete any data directory before `waybill cluster verify` succeeds.'
          runbook: docs/how-to/runbooks.md#waybilldatadamaged
      - alert: WaybillNodeRepaired
        expr: 'time() - max by (node) (waybill_cluster_node_repaired_timestamp_seconds) < 86400'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.node }} has replaced damaged data.'
          description: 'The node has copied its data from the other nodes. Check its disk, and run `waybill cluster verify`.'
          runbook: docs/how-to/runbooks.md#waybillnoderepaired
      - alert: WaybillCertificateExpiring
        expr: 'min by (certificate) (waybill_certificate_expiry_timestamp_seconds) - time() < 14 * 86400'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'The {{ $labels.certificate }} certificate expires within 14 days.'
          description: 'New connections fail once it has expired. Renew it, for example with `waybill init --renew-certificate`.'
          runbook: docs/how-to/runbooks.md#waybillcertificateexpiring
      - alert: WaybillStoreUnavailable
        expr: 'count by (instance) (waybill_cluster_store_has_leader == 0) > 0'
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} stores have no leader.'
          description: 'The cluster has probably lost its quorum, so publishes fail. `waybill cluster status` shows the offline nodes. Start them with their data directories.'
          runbook: docs/how-to/runbooks.md#waybillstoreunavailable
      - alert: WaybillBrokerDown
        expr: 'waybill_broker_up == 0'
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'Broker {{ $labels.broker }} is unavailable.'
          description: 'Publishes to this broker are rejected, its messages are not delivered, and its queue depths are unknown. `waybill broker ls` shows its address and the error. Routers reconnect automatically.'
          runbook: docs/how-to/runbooks.md#waybillbrokerdown
      - alert: WaybillBacklogGrowing
        expr: 'waybill_messages_ready{service="router"} - waybill_messages_paused > 1000 and deriv((waybill_messages_ready{service="router"} - waybill_messages_paused)[15m:1m]) > 0'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The backlog is growing.'
          description: 'Messages are published faster than they are handled. Find the queue with `waybill queue ls`, then add workers or raise their concurrency. Paused queues do not cause this alert.'
          runbook: docs/how-to/runbooks.md#waybillbackloggrowing
      - alert: WaybillQueueStalled
        expr: 'waybill_stalled_seconds{service="router"} > 300'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The message at the head of a queue has not changed for five minutes.'
          description: 'The workers of the queue are busy, hung or absent. In `waybill queue ls`, look for queues with a backlog and either no messages in flight or no consumers.'
          runbook: docs/how-to/runbooks.md#waybillqueuestalled
      - alert: WaybillDeliveryStalled
        expr: 'waybill_queues_stalled > 0'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'Queues are stalled with the cause {{ $labels.cause }}.'
          description: 'The queues have ready messages and idle workers, but deliver nothing. `waybill queue ls` lists them with the details and the remedy.'
          runbook: docs/how-to/runbooks.md#waybilldeliverystalled
      - alert: WaybillOldMessages
        expr: 'waybill_route_oldest_ready_seconds > 900'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'A message on {{ $labels.route }} has been waiting for {{ $value | humanizeDuration }}.'
          description: 'The workers of the route are too few, hung or absent. Find its queues with `waybill queue ls`, then start or add workers. Paused queues do not cause this alert.'
          runbook: docs/how-to/runbooks.md#waybilloldmessages
      - alert: WaybillQueuePaused
        expr: 'waybill_route_queues_paused > 0'
        for: 1h
        labels: {severity: info}
        annotations:
          summary: 'A queue of {{ $labels.route }} has been paused for an hour.'
          description: 'The queue delivers nothing, and the alerts for a growing or stalled backlog ignore it. Find it with `waybill queue ls`, then run `waybill queue resume` when the cause is fixed.'
          runbook: docs/how-to/runbooks.md#waybillqueuepaused
      - alert: WaybillNoConsumers
        expr: 'waybill_queues_without_consumers{service="router"} > 0'
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value }} queues have messages but no consumers.'
          description: 'Find them with `waybill queue ls`. Start their workers, or close finished executions with `waybill execution close`.'
          runbook: docs/how-to/runbooks.md#waybillnoconsumers
      - alert: WaybillObserverOffline
        expr: 'waybill_observer_offline_seconds{service="router"} > 3600'
        labels: {severity: warning}
        annotations:
          summary: 'An observer has been offline for over an hour, and its queue still receives the topic.'
          description: 'Find it with `waybill observer ls`. Start it, or run `waybill observer expire` or `waybill observer rm` before its backlog makes publishes fail.'
          runbook: docs/how-to/runbooks.md#waybillobserveroffline
      - alert: WaybillObserverMissingMessages
        expr: 'increase(waybill_missed_total{service="router"}[15m]) > 0'
        labels: {severity: warning}
        annotations:
          summary: 'An offline observer is missing messages because its retention expired.'
          description: '`waybill observer ls --orphans` shows the missed count. Start the observer with a longer `--retention`, or delete it with `waybill observer rm`.'
          runbook: docs/how-to/runbooks.md#waybillobservermissingmessages
      - alert: WaybillDeadLetters
        expr: 'increase(waybill_route_dead_lettered_total[15m]) > 0 or time() - waybill_route_last_dead_letter_timestamp_seconds < 900'
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.route }} has new dead letters.'
          description: '`waybill dlq ls` lists the dead letters with their errors, and `waybill message history ID` shows the history of a message. Fix the cause, then run `waybill dlq redrive`.'
          runbook: docs/how-to/runbooks.md#waybilldeadletters
      - alert: WaybillDeadLetterBacklog
        expr: 'waybill_route_messages_dead > 100'
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.route }} has {{ $value }} dead letters.'
          description: '`waybill dlq causes` groups them by error. Fix each cause and run `waybill dlq redrive`, or run `waybill dlq discard`.'
          runbook: docs/how-to/runbooks.md#waybilldeadletterbacklog
      - alert: WaybillHighFailureRate
        expr: 'rate(waybill_route_failed_total[10m]) > 0.2 * rate(waybill_route_delivered_total[10m])'
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'More than 20% of deliveries on {{ $labels.route }} are failing.'
          description: 'Check the worker logs or `waybill message delayed ls` for the errors. Failed messages are retried, and are dead-lettered when their attempts are exhausted.'
          runbook: docs/how-to/runbooks.md#waybillhighfailurerate
      - alert: WaybillRunFailed
        expr: 'time() - max without (instance, pod) (waybill_runs_last_failure_timestamp_seconds) < 900'
        labels: {severity: warning}
        annotations:
          summary: 'A run of {{ or $labels.application "no application" }} has failed or exceeded its deadline.'
          description: 'Find it with `waybill execution ls`, and the cause with `waybill execution show`. Fix the cause, then redrive or skip its failed items, or rerun it.'
          runbook: docs/how-to/runbooks.md#waybillrunfailed
      - alert: WaybillRunExpiring
        expr: 'min without (instance, pod) (waybill_runs_next_expiry_timestamp_seconds) - time() < 86400'
        labels: {severity: warning}
        annotations:
          summary: 'A failed run of {{ or $labels.application "no application" }} can be resumed for less than a day.'
          description: 'After that, it can only be run again from its start. Find it with `waybill execution ls --state failed`, then redrive or skip its failed items, or cancel it.'
          runbook: docs/how-to/runbooks.md#waybillrunexpiring
      - alert: WaybillScheduleSkipping
        expr: 'time() - max without (instance, pod) (waybill_schedule_last_skip_timestamp_seconds) < 900'
        labels: {severity: warning}
        annotations:
          summary: 'The schedule {{ $labels.schedule }} has skipped a tick.'
          description: 'Its previous job or run was unfinished. `waybill schedule ls` counts the skipped ticks. Check whether the work is stuck, has no worker, or takes longer than the interval.'
          runbook: docs/how-to/runbooks.md#waybillscheduleskipping
      - alert: WaybillScheduleMissingTicks
        expr: 'time() - max without (instance, pod) (waybill_schedule_last_error_timestamp_seconds) < 900'
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: 'The schedule {{ $labels.schedule }} cannot publish a tick, or has missed ticks.'
          description: '`waybill schedule ls` shows the error. Repair its destination, and run the work of the missed ticks yourself if you need it.'
          runbook: docs/how-to/runbooks.md#waybillschedulemissingticks
      - alert: WaybillSuperseded
        expr: 'increase(waybill_superseded_total[15m]) > 10'
        labels: {severity: info}
        annotations:
          summary: 'Workers reported outcomes too late, and the outcomes were ignored.'
          description: 'Handlers exceeded their timeout or workers lost their connection, so the messages were reassigned. Raise the subscription timeout or check the network.'
          runbook: docs/how-to/runbooks.md#waybillsuperseded
      - alert: WaybillLost
        expr: 'increase(waybill_lost_total[1h]) > 0'
        labels: {severity: critical}
        annotations:
          summary: 'A write could not be recorded, or a corrupt ledger was opened with data loss.'
          description: 'The service logs identify the queue and message, or the ledger. Run `waybill mesh reconcile` to list the missing data.'
          runbook: docs/how-to/runbooks.md#waybilllost
      - alert: WaybillRetryOverdue
        expr: 'waybill_overdue_seconds{service="retry"} > 5'
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Delayed messages are overdue.'
          description: 'The retry service is short of CPU, or no router is accepting due messages. No messages are lost. Check the CPU load and /readyz.'
          runbook: docs/how-to/runbooks.md#waybillretryoverdue
      - alert: WaybillHandoverStuck
        expr: 'min_over_time(waybill_messages_in_handover[10m]) > 0 and max_over_time(waybill_messages_in_handover[10m]) == min_over_time(waybill_messages_in_handover[10m])'
        labels: {severity: warning}
        annotations:
          summary: 'Handovers from {{ $labels.service }} are not completing.'
          description: 'The receiving service is unavailable or its shards have no owner. Check /readyz and `waybill mesh stats`. The messages remain stored until the service recovers.'
          runbook: docs/how-to/runbooks.md#waybillhandoverstuck
      - alert: WaybillFrequentFailovers
        expr: 'max without (instance, pod) (increase(waybill_failovers_total[15m]) > 3 * waybill_shards)'
        labels: {severity: warning}
        annotations:
          summary: 'The {{ $labels.service }} shards are failing over repeatedly.'
          description: 'Instances are restarting or missing heartbeats. Check for restarts, CPU starvation and clock skew.'
          runbook: docs/how-to/runbooks.md#waybillfrequentfailovers
      - alert: WaybillPublishesRefused
        expr: 'increase(waybill_refused_total[5m]) > 0'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Publishes are being rejected.'
          description: 'A quota or the disk is full, an execution is closed, or a producer is sending invalid messages. The producer receives an error code; docs/reference/errors.md gives the remedy for each code.'
          runbook: docs/how-to/runbooks.md#waybillpublishesrefused
      - alert: WaybillDiskNearlyFull
        expr: 'waybill_disk_available_bytes < 1e9'
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: 'Less than 1 GB of disk space remains for new messages.'
          description: 'Free disk space, or reduce the backlog by starting workers and by redriving or discarding dead letters. When the space runs out, publishes are rejected but other operations continue.'
          runbook: docs/how-to/runbooks.md#waybilldisknearlyfull
      - alert: WaybillQuotaNearlyFull
        expr: 'max by (limit) (label_replace(waybill_queue_messages_ratio, "limit", "queue_messages", "", "") or label_replace(waybill_queue_bytes_ratio, "limit", "queue_bytes", "", "")) > 0.8'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $value | humanizePercentage }} of limits.{{ $labels.limit }} are used.'
          description: 'At the limit, publishes are rejected with QUOTA_EXCEEDED. Find the full queue with `waybill queue ls`, then start workers, redrive or discard dead letters, or raise the limit.'
          runbook: docs/how-to/runbooks.md#waybillquotanearlyfull
      - alert: WaybillBacklogNearCapacity
        expr: 'max by (resource) (label_replace(waybill_memory_quota_ratio, "resource", "memory", "", "") or label_replace(waybill_storage_quota_ratio, "resource", "storage", "", "")) > 0.8'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'A backlog uses more than 80% of its {{ $labels.resource }} quota.'
          description: 'Publishes to the fullest queue will soon get QUOTA_EXCEEDED. Find it with `waybill queue ls`, then start workers, discard dead letters, or add memory or storage.'
          runbook: docs/how-to/runbooks.md#waybillbacklognearcapacity
      - alert: WaybillHistoryNearCapacity
        expr: 'waybill_history_quota_ratio > 0.5'
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Finished executions and kept results use {{ $value | humanizePercentage }} of a quota.'
          description: 'Nothing is deleted before its retention ends, so new work gets QUOTA_EXCEEDED once the quota is full. Delete history with `waybill execution prune --application NAME --older-than 12h`, lower the retention, or add memory or storage.'
          runbook: docs/how-to/runbooks.md#waybillhistorynearcapacity
      - alert: WaybillReconcileMismatch
        expr: 'waybill_reconcile_gaps > 0'
        labels: {severity: critical}
        annotations:
          summary: 'Reconciliation found {{ $value }} mismatches between counters and stored messages.'
          description: '`waybill mesh reconcile` shows the queue, equation and ledger. The cause is an external change to the store or a bug in Waybill. Keep the data directory and report the problem.'
          runbook: docs/how-to/runbooks.md#waybillreconcilemismatch
      - alert: WaybillMessagesMissing
        expr: 'waybill_reconcile_missing_messages > 0'
        labels: {severity: critical}
        annotations:
          summary: '{{ $value }} messages are missing from a broker.'
          description: '`waybill mesh reconcile` names the queues. Check the broker for purges, expiry policies and data loss. Restore the messages, or run `waybill mesh reconcile --accept-loss`.'
          runbook: docs/how-to/runbooks.md#waybillmessagesmissing
      - alert: WaybillReconcileStale
        expr: 'time() - waybill_reconcile_timestamp_seconds > 3600 or waybill_reconcile_unchecked_shards > 0'
        labels: {severity: info}
        annotations:
          summary: 'Reconciliation has not run for an hour, or did not cover all shards.'
          description: 'The gateway reconciles periodically; check its log for errors. Run `waybill mesh reconcile` to reconcile now.'
          runbook: docs/how-to/runbooks.md#waybillreconcilestale
