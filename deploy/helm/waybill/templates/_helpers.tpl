{{/* The labels that select a component's pods. Takes (list $ COMPONENT). */}}
{{- define "waybill.labels" -}}
app.kubernetes.io/name: waybill
app.kubernetes.io/instance: {{ (first .).Release.Name }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* An image reference. Takes (list $ PROGRAM TAG); an empty TAG selects image.tag. */}}
{{- define "waybill.image" -}}
{{- $image := (first .).Values.image }}
{{- $registry := required "image.registry is required: build the images from deploy/Dockerfile and push them to your registry" $image.registry }}
{{- $tag := required "image.tag is required: set it to the tag of the images that you pushed" (last . | default $image.tag) }}
{{- printf "%s/%s:%s" $registry (index . 1) $tag | quote }}
{{- end }}

{{/* The DNS domain of the nodes' pods. */}}
{{- define "waybill.nodeDomain" -}}
{{ .Release.Name }}-nodes.{{ .Release.Namespace }}.svc
{{- end }}

{{/* The URL at which clients reach NATS. */}}
{{- define "waybill.natsURL" -}}
{{ .Values.externalNATS.url | default (printf "tls://%s.%s.svc:4222" .Release.Name .Release.Namespace) }}
{{- end }}

{{/* The settings of every pod. */}}
{{- define "waybill.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
# The drain timeout is 10 s. Final commits and closing the store follow it.
terminationGracePeriodSeconds: 60
securityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- with .Values.image.pullSecrets }}
imagePullSecrets:
{{- range . }}
  - name: {{ . }}
{{- end }}
{{- end }}
{{- end }}

{{/* The security context of every container. */}}
{{- define "waybill.containerSecurity" -}}
securityContext:
  readOnlyRootFilesystem: true
  allowPrivilegeEscalation: false
  capabilities: {drop: [ALL]}
{{- end }}

{{/* The probes of a container that serves HTTP. A separate gateway listens only once the nodes have a quorum, so startup may be long. */}}
{{- define "waybill.httpProbes" -}}
startupProbe:
  httpGet: {path: /healthz, port: https, scheme: HTTPS}
  periodSeconds: 5
  timeoutSeconds: 5
  failureThreshold: 720
livenessProbe:
  httpGet: {path: /healthz, port: https, scheme: HTTPS}
  timeoutSeconds: 5
  failureThreshold: 6
{{- end }}

{{/* Lets evictions stop one of a component's pods at a time. Takes (list $ COMPONENT). */}}
{{- define "waybill.disruptionBudget" -}}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ (first .).Release.Name }}-{{ last . }}
  labels: {{- include "waybill.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "waybill.labels" . | nindent 6 }}
{{- end }}
