{{- range empty .Values.externalNATS.url | ternary (list "http" "nats" "nodes") (list "http") }}
---
{{ include "waybill.override" (list (include (print "waybill.service." .) $) (get $.Values.serviceOverrides . | default dict)) }}
{{- end }}

{{- define "waybill.service.http" }}
{{- $http := include "waybill.labels" (list . (eq .Values.mode "combined" | ternary "node" "gateway")) -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-http
  labels: {{- $http | nindent 4 }}
spec:
  selector: {{- $http | nindent 4 }}
  ports:
    - {name: https, port: 8000, targetPort: https}
{{- end }}

{{- define "waybill.service.nats" }}
{{- $nodes := include "waybill.labels" (list . "node") }}
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- $nodes | nindent 4 }}
spec:
  selector: {{- $nodes | nindent 4 }}
  ports:
    - {name: nats, port: 4222, targetPort: nats}
{{- end }}

{{- define "waybill.service.nodes" }}
{{- $nodes := include "waybill.labels" (list . "node") }}
# Gives each node a DNS name. The nodes must find each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}-nodes
  labels: {{- $nodes | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- $nodes | nindent 4 }}
  ports:
    - {name: nats, port: 4222, targetPort: nats}
    - {name: cluster, port: 6222, targetPort: cluster}
{{- end }}
