{{- if eq .Values.mode "separate" }}
{{- range $name := list "registry" "router" "retry" "dlq" "gateway" }}
{{- /* The lowest memory limit of the services that hold messages determines the quotas. */}}
{{- $memory := has $name (list "router" "retry" "dlq") | ternary "1Gi" "512Mi" }}
{{- $resources := dict "requests" (dict "cpu" "100m" "memory" $memory) "limits" (dict "memory" $memory) }}
{{- $service := dict "replicas" 2 "tag" "" }}
{{- include "waybill.merge" (list $service (index $.Values.services $name)) }}
{{- $_ := $service.resources | default $resources | set $service "resources" }}
{{- $labels := include "waybill.labels" (list $ $name) }}
{{- $pod := include "waybill.servicePod" (list $ $name $service) }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $.Release.Name }}-{{ $name }}
  labels: {{- $labels | nindent 4 }}
spec:
  replicas: {{ $service.replicas }}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template: {{- include "waybill.override" (list $pod $service.podTemplate) | nindent 4 }}
---
{{ include "waybill.disruptionBudget" (list $ $name) }}
{{- end }}
{{- end }}

{{- /* The pod template of a separate service. Takes (list $ NAME VALUES). */}}
{{- define "waybill.servicePod" }}
{{- $ := first . }}
{{- $name := index . 1 }}
{{- $service := last . }}
{{- $external := $.Values.externalNATS }}
{{- $labels := include "waybill.labels" (list $ $name) }}
{{- $gateway := eq $name "gateway" -}}
metadata:
  labels: {{- $labels | nindent 4 }}
spec:
  {{- include "waybill.pod" $ | nindent 2 }}
  topologySpreadConstraints:
    - topologyKey: kubernetes.io/hostname
      maxSkew: 1
      whenUnsatisfiable: ScheduleAnyway
      matchLabelKeys: [pod-template-hash] # otherwise an upgrade can put all new pods on one Kubernetes node
      labelSelector:
        matchLabels: {{- $labels | nindent 10 }}
  containers:
    - name: {{ $name }}
      image: {{ include "waybill.image" (list $ (print "waybill-" $name) $service.tag) }}
      args:
        - --wait=10m # for NATS, which may start at the same time
        - --health=0.0.0.0:8001
        {{- if $gateway }}
        - --http=0.0.0.0:8000
        - --shutdown-delay=5s # until the Service has stopped sending new connections
        - --auth
        - --http-cert-file=/etc/waybill/tls/tls.crt
        - --http-key-file=/etc/waybill/tls/tls.key
        {{- end }}
        {{- with $service.args }}{{ toYaml . | nindent 8 }}{{ end }}
      env:
        - {name: WAYBILL_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: NATS_URL, value: {{ include "waybill.natsURL" $ | quote }}}
        {{- range $variable, $key := $external.url | empty | ternary (dict "NATS_CA" "ca.crt" "NATS_NKEY" "service.nk") $external.files }}
        - {name: {{ $variable }}, value: /etc/waybill/login/{{ $key }}}
        {{- end }}
        {{- with $.Values.env }}{{ toYaml . | nindent 8 }}{{ end }}
      ports:
        - {name: health, containerPort: 8001}
        {{- if $gateway }}
        - {name: https, containerPort: 8000}
        {{- end }}
      {{- include "waybill.probes" $ | nindent 6 }}
      {{- include "waybill.containerSecurity" $ | nindent 6 }}
      resources: {{ toJson $service.resources }}
      volumeMounts:
        - {name: login, mountPath: /etc/waybill/login, readOnly: true}
        {{- if $gateway }}
        - {name: tls, mountPath: /etc/waybill/tls, readOnly: true}
        {{- end }}
  volumes:
    - name: login
      {{- if not $external.url }}
      projected:
        sources:
          - secret: {name: {{ $.Values.secrets.tls }}, items: [{key: ca.crt, path: ca.crt}]}
          - secret: {name: {{ $.Values.secrets.users }}, items: [{key: service.nk, path: service.nk}]}
      {{- else if $external.secret }}
      secret: {secretName: {{ $external.secret }}}
      {{- else }}
      projected: {sources: []} # an emptyDir would block kubectl drain
      {{- end }}
    {{- if $gateway }}
    - {name: tls, secret: {secretName: {{ $.Values.secrets.tls }}}}
    {{- end }}
{{- end }}
