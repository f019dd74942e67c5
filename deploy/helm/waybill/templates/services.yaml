{{- $nodes := include "waybill.labels" (list . "node") }}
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
{{- if not .Values.externalNATS.url }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ .Release.Name }}
  labels: {{- $nodes | nindent 4 }}
spec:
  selector: {{- $nodes | nindent 4 }}
  ports:
    - {name: nats, port: 4222, targetPort: nats}
---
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
