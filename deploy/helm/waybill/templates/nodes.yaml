{{- if not .Values.externalNATS.url }}
{{- $nodes := .Values.nodes }}
{{- $pod := include "waybill.override" (list (include "waybill.nodePod" .) $nodes.podTemplate) }}
{{- include "waybill.checkUpgrade" (list . (sha256sum $pod)) }}
{{- $labels := include "waybill.labels" (list . "node") -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ .Release.Name }}
  labels: {{- $labels | nindent 4 }}
  annotations:
    waybill/pod-template: {{ sha256sum $pod | quote }}
spec:
  replicas: {{ $nodes.replicas }}
  serviceName: {{ .Release.Name }}-nodes
  # No node becomes ready before a majority is running, or all nodes of a new cluster.
  podManagementPolicy: Parallel
  # Lets the Services add a restarted node before an update stops the next node.
  minReadySeconds: 5
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template: {{- $pod | nindent 4 }}
  volumeClaimTemplates:
    - metadata: {name: data}
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $nodes.storageClass }}
        storageClassName: {{ . }}
        {{- end }}
        resources: {requests: {storage: {{ $nodes.storage }}}}
---
{{ include "waybill.disruptionBudget" (list . "node") }}
{{- end }}

{{- define "waybill.nodePod" }}
{{- $nodes := .Values.nodes }}
{{- $combined := eq .Values.mode "combined" }}
{{- $labels := include "waybill.labels" (list . "node") }}
{{- $domain := include "waybill.nodeDomain" . }}
{{- $peers := list }}
{{- range until (int $nodes.replicas) }}
{{- $peers = append $peers (printf "%s-%d.%s:6222" $.Release.Name . $domain) }}
{{- end }}
{{- $clustered := gt (len $peers) 1 -}}
metadata:
  labels: {{- $labels | nindent 4 }}
spec:
  {{- include "waybill.pod" . | nindent 2 }}
  {{- if eq $nodes.antiAffinity "required" }}
  affinity:
    podAntiAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels: {{- $labels | nindent 14 }}
  {{- end }}
  topologySpreadConstraints:
    {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
    - topologyKey: {{ . }}
      maxSkew: 1
      whenUnsatisfiable: ScheduleAnyway
      labelSelector:
        matchLabels: {{- $labels | nindent 10 }}
    {{- end }}
  containers:
    - name: waybill
      image: {{ include "waybill.image" (list . "waybill" $nodes.tag) }}
      args:
        - {{ ternary "up" "nats" $combined }}
        - --health=0.0.0.0:8001
        - --shutdown-delay=5s # until the Services have stopped sending new connections
        {{- with $nodes.args }}{{ toYaml . | nindent 8 }}{{ end }}
      env:
        - {name: WAYBILL_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: WAYBILL_DATA, value: /data/waybill}
        - {name: WAYBILL_LISTEN, value: "0.0.0.0:4222"}
        - {name: WAYBILL_TLS_CERT_FILE, value: /etc/waybill/tls/tls.crt}
        - {name: WAYBILL_TLS_KEY_FILE, value: /etc/waybill/tls/tls.key}
        - {name: WAYBILL_AUTH_USERS_FILE, value: /etc/waybill/users/users.json}
        {{- if $combined }}
        - {name: WAYBILL_HTTP, value: "0.0.0.0:8000"}
        {{- end }}
        {{- if $clustered }}
        - {name: WAYBILL_PEERS, value: {{ join "," $peers | quote }}}
        - {name: WAYBILL_ADVERTISE, value: "$(WAYBILL_NAME).{{ $domain }}:4222"}
        - {name: WAYBILL_CLUSTER_LISTEN, value: "0.0.0.0:6222"}
        - {name: WAYBILL_CLUSTER_ADVERTISE, value: "$(WAYBILL_NAME).{{ $domain }}:6222"}
        - {name: WAYBILL_CLUSTER_TLS_CERT_FILE, value: /etc/waybill/node-tls/tls.crt}
        - {name: WAYBILL_CLUSTER_TLS_KEY_FILE, value: /etc/waybill/node-tls/tls.key}
        - {name: WAYBILL_CLUSTER_TLS_CA_FILE, value: /etc/waybill/node-tls/ca.crt}
        {{- end }}
        # For commands run with kubectl exec.
        - {name: NATS_URL, value: "tls://localhost:4222"}
        - {name: NATS_CA, value: /etc/waybill/tls/ca.crt}
        - {name: NATS_NKEY, value: /etc/waybill/users/service.nk}
        {{- with .Values.env }}{{ toYaml . | nindent 8 }}{{ end }}
      ports:
        - {name: nats, containerPort: 4222}
        - {name: cluster, containerPort: 6222}
        - {name: health, containerPort: 8001}
        {{- if $combined }}
        - {name: https, containerPort: 8000}
        {{- end }}
      {{- include "waybill.probes" . | nindent 6 }}
      {{- include "waybill.containerSecurity" . | nindent 6 }}
      resources: {{ toJson $nodes.resources }}
      volumeMounts:
        - {name: data, mountPath: /data}
        - {name: tls, mountPath: /etc/waybill/tls, readOnly: true}
        - {name: users, mountPath: /etc/waybill/users, readOnly: true}
        {{- if $clustered }}
        - {name: node-tls, mountPath: /etc/waybill/node-tls, readOnly: true}
        {{- end }}
  volumes:
    - {name: tls, secret: {secretName: {{ .Values.secrets.tls }}}}
    - name: users
      secret:
        secretName: {{ .Values.secrets.users }}
        items: [{key: users.json, path: users.json}, {key: service.nk, path: service.nk}]
    {{- if $clustered }}
    - {name: node-tls, secret: {secretName: {{ .Values.secrets.nodeTLS }}}}
    {{- end }}
{{- end }}
