{{- $external := .Values.externalNATS }}
{{- if and $external.url (ne .Values.mode "separate") }}
{{- fail "externalNATS.url requires mode=separate" }}
{{- end }}
{{- if or (ne (empty $external.secret) (empty $external.files)) (and $external.secret (not $external.url)) }}
{{- fail "externalNATS.secret and externalNATS.files require each other and externalNATS.url" }}
{{- end }}
{{- range $name, $service := .Values.services }}
{{- if ne $.Values.mode "separate" }}
{{- if or $service.tag $service.args $service.resources }}
{{- fail (printf "services.%s requires mode=separate; in the mode combined, set nodes instead" $name) }}
{{- end }}
{{- continue }}
{{- end }}
{{- $labels := include "waybill.labels" (list $ $name) }}
{{- $gateway := eq $name "gateway" }}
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
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      {{- include "waybill.pod" $ | nindent 6 }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- $labels | nindent 14 }}
      containers:
        - name: {{ $name }}
          image: {{ include "waybill.image" (list $ (print "waybill-" $name) $service.tag) }}
          args:
            - --wait=10m # for NATS, which may start at the same time
            {{- if $gateway }}
            - --http=0.0.0.0:8000
            - --auth
            - --http-cert-file=/etc/waybill/tls/tls.crt
            - --http-key-file=/etc/waybill/tls/tls.key
            {{- end }}
            {{- with $service.args }}{{ toYaml . | nindent 12 }}{{ end }}
          env:
            - {name: WAYBILL_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: NATS_URL, value: {{ include "waybill.natsURL" $ | quote }}}
            {{- range $variable, $key := $external.url | empty | ternary (dict "NATS_CA" "ca.crt" "NATS_NKEY" "service.nk") $external.files }}
            - {name: {{ $variable }}, value: /etc/waybill/login/{{ $key }}}
            {{- end }}
            {{- with $.Values.env }}{{ toYaml . | nindent 12 }}{{ end }}
          readinessProbe:
            exec: {command: [/program, --check]}
            timeoutSeconds: 15
          {{- if $gateway }}
          {{- include "waybill.httpProbes" $ | nindent 10 }}
          ports:
            - {name: https, containerPort: 8000}
          {{- end }}
          {{- include "waybill.containerSecurity" $ | nindent 10 }}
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
          emptyDir: {}
          {{- end }}
        {{- if $gateway }}
        - {name: tls, secret: {secretName: {{ $.Values.secrets.tls }}}}
        {{- end }}
---
{{ include "waybill.disruptionBudget" (list $ $name) }}
{{- end }}
