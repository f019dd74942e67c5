{{- /* Refuses values that would have no effect. Helm does not reveal which values are defaults, so some are repeated here. */}}
{{- $external := .Values.externalNATS }}
{{- if ne .Values.mode "separate" }}
  {{- if $external.url }}
    {{- fail "externalNATS.url requires mode=separate" }}
  {{- end }}
  {{- range $name, $_ := .Values.services }}
    {{- fail (printf "services.%s requires mode=separate; set nodes instead, or replace --reuse-values with --reset-then-reuse-values" $name) }}
  {{- end }}
{{- end }}
{{- if or (ne (empty $external.secret) (empty $external.files)) (and $external.secret (not $external.url)) }}
  {{- fail "externalNATS.secret and externalNATS.files require each other and externalNATS.url" }}
{{- end }}
{{- if and (ne .Values.secrets.nodeTLS "waybill-node-tls") (or $external.url (eq (int .Values.nodes.replicas) 1)) }}
  {{- fail "secrets.nodeTLS requires a cluster of the chart's own nodes; remove the value" }}
{{- end }}
{{- if $external.url }}
  {{- $isSet := dict "secrets.users" (ne .Values.secrets.users "waybill-users") }}
  {{- range list "nats" "nodes" }}
    {{- $_ := set $isSet (print "serviceOverrides." .) (get $.Values.serviceOverrides .) }}
  {{- end }}
  {{- $defaults := fromYaml "{replicas: 3, storage: 10Gi, antiAffinity: required, resources: {requests: {cpu: 500m, memory: 1Gi}, limits: {memory: 1Gi}}}" }}
  {{- range $key, $value := .Values.nodes }}
    {{- $_ := set $isSet (print "nodes." $key) (and $value (ne (toJson $value) (get $defaults $key | toJson))) }}
  {{- end }}
  {{- range $name, $value := $isSet }}
    {{- if $value }}
      {{- fail (printf "%s has no effect with externalNATS.url, because the chart creates no nodes; remove the value" $name) }}
    {{- end }}
  {{- end }}
{{- end }}
