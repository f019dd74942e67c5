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
{{- $tag := last . | toString | empty | ternary $image.tag (last .) | required "image.tag is required: set it to the tag of the images" }}
{{- /* toJson prints a numeric tag without an exponent. */}}
{{- printf "%s/%s:%s" $registry (index . 1) (toJson $tag | trimAll "\"") | quote }}
{{- end }}

{{/* A YAML document with an override applied. Takes (list YAML OVERRIDE). */}}
{{- define "waybill.override" -}}
{{- $object := first . | fromYaml }}
{{- with $object.Error }}{{ fail . }}{{ end }}
{{- include "waybill.merge" (list $object (last .)) }}
{{- toYaml $object }}
{{- end }}

{{/* Changes the map TARGET by the rules for overrides in values.yaml, and prints nothing. Takes (list TARGET OVERRIDE). */}}
{{- define "waybill.merge" -}}
{{- $target := first . }}
{{- range $key, $value := last . }}
  {{- $current := get $target $key }}
  {{- $id := get (dict "containers" "name" "env" "name" "ports" "name" "volumes" "name" "volumeMounts" "mountPath") $key }}
  {{- if kindIs "invalid" $value }}
    {{- $_ := unset $target $key }}
  {{- else if and (kindIs "map" $current) (kindIs "map" $value) }}
    {{- include "waybill.merge" (list $current $value) }}
  {{- else if and $id (kindIs "slice" $current) }}
    {{- $byID := dict }}
    {{- range $current }}{{ $_ := set $byID (get . $id) . }}{{ end }}
    {{- range $item := $value }}
      {{- with get $item $id | required (printf "each item of %s in an override needs a %s" $key $id) | get $byID }}
        {{- include "waybill.merge" (list . $item) }}
      {{- else }}
        {{- $_ := append (get $target $key) $item | set $target $key }}
      {{- end }}
    {{- end }}
  {{- else }}
    {{- $_ := set $target $key $value }}
  {{- end }}
{{- end }}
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
# Covers the shutdown delay of 5 s, the drain timeout of 10 s, final commits and closing the store.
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

{{/*
The probes of every container. /healthz succeeds from the start and without a quorum, so there is no startup probe.
A node's /readyz succeeds only after its replicas have caught up, which lets the disruption budget protect the quorum.
*/}}
{{- define "waybill.probes" -}}
readinessProbe:
  httpGet: {path: /readyz, port: health}
  periodSeconds: 2
  timeoutSeconds: 5
  failureThreshold: 2
livenessProbe:
  httpGet: {path: /healthz, port: health}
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
