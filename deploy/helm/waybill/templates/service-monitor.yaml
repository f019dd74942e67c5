{{- /* The value is missing after an upgrade with --reuse-values. */}}
{{- $monitor := .Values.serviceMonitor | default dict }}
{{- if $monitor.secret }}
{{- $http := include "waybill.labels" (list . (eq .Values.mode "combined" | ternary "node" "gateway")) }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ .Release.Name }}
  labels: {{- merge (fromYaml $http) ($monitor.labels | default dict) | toYaml | nindent 4 }}
spec:
  jobLabel: app.kubernetes.io/name # the job waybill, as in the monitoring guide
  selector:
    matchLabels: {{- $http | nindent 6 }}
  endpoints:
    - port: https
      scheme: https
      honorLabels: true # the operator's label service would replace that of the metrics, which the alert rules select
      authorization:
        credentials: {name: {{ $monitor.secret | quote }}, key: token}
      tlsConfig:
        serverName: {{ .Release.Name }}-http.{{ .Release.Namespace }}.svc
        ca:
          secret: {name: {{ $monitor.secret | quote }}, key: ca.crt}
{{- else if $monitor.labels }}
  {{- fail "serviceMonitor.labels requires serviceMonitor.secret" }}
{{- end }}
