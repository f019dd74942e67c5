{{/*
Refuses to change the nodes' pod template while some pods are ready and others are not. The StatefulSet controller
stops the last pod without regard to the others or to the disruption budget, which would cost the quorum. Without a
ready pod, or with the strategy OnDelete, a change stops no working node. Takes (list $ CHECKSUM).
*/}}
{{- define "waybill.checkUpgrade" -}}
{{- $root := first . }}
{{- $release := $root.Release }}
{{- with lookup "apps/v1" "StatefulSet" $release.Namespace $release.Name }}
  {{- $ready := dig "status" "readyReplicas" 0 . | int }}
  {{- $isChanged := ne (dig "metadata" "annotations" "waybill/pod-template" "" .) (last $) }}
  {{- $isRolling := ne (dig "spec" "updateStrategy" "type" "" .) "OnDelete" }}
  {{- $isForced := eq (int $root.Values.nodes.forceRevision) $release.Revision }}
  {{- if and $isChanged $isRolling (not $isForced) (gt $ready 0) (lt $ready (int .spec.replicas)) }}
    {{- fail (printf "only %d of %d nodes are ready, and restarting another one could cost the quorum; nothing was changed. Wait with `kubectl -n %s rollout status statefulset/%s`. If this upgrade repairs a pod, follow docs/how-to/deploy-on-kubernetes.md#repair-an-unready-pod, or accept an outage with --set nodes.forceRevision=%d" $ready (int .spec.replicas) $release.Namespace $release.Name $release.Revision) }}
  {{- end }}
{{- end }}
{{- end }}
