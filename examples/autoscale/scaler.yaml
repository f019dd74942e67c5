apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: wordcount-count
spec:
  scaleTargetRef:
    name: wordcount-count
  minReplicaCount: 1
  maxReplicaCount: 20
  triggers:
    - type: prometheus
      metadata:
        serverAddress: http://prometheus.monitoring.svc:9090
        # A stage's route is APPLICATION.STAGE. Every gateway reports the whole mesh, so the query uses max, not sum.
        query: max(waybill_route_messages_ready{route="wordcount.count"} - waybill_route_messages_paused - waybill_route_messages_backpressured + waybill_route_messages_in_flight)
        threshold: "10" # messages per pod
        ignoreNullValues: "false" # keeps the pods during a failover, when the query has no result
