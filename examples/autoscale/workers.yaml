# Runs the stage that scales. The autoscaler sets its replica count.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: wordcount-count
spec:
  selector:
    matchLabels: {app: wordcount-count}
  template:
    metadata:
      labels: {app: wordcount-count}
    spec:
      terminationGracePeriodSeconds: 40 # above the worker's drain timeout of 25 s
      containers:
        - name: worker
          image: registry.example.com/mq/wordcount:v1
          args: ["--only=count", "--concurrency=2", "--health=:8080"]
          env:
            - {name: NATS_URL, value: "tls://waybill.mq.svc:4222"}
            - {name: NATS_NKEY, value: /etc/waybill/wordcount.nk}
            - {name: NATS_CA, value: /etc/waybill/ca.pem}
          readinessProbe:
            httpGet: {path: /readyz, port: 8080}
          livenessProbe:
            httpGet: {path: /healthz, port: 8080}
          resources:
            requests: {cpu: 500m, memory: 256Mi}
          securityContext:
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          volumeMounts:
            - {name: login, mountPath: /etc/waybill, readOnly: true}
      volumes:
        - {name: login, secret: {secretName: wordcount}}
---
# Runs the other stages.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: wordcount
spec:
  replicas: 2
  selector:
    matchLabels: {app: wordcount}
  template:
    metadata:
      labels: {app: wordcount}
    spec:
      terminationGracePeriodSeconds: 40 # above the worker's drain timeout of 25 s
      containers:
        - name: worker
          image: registry.example.com/mq/wordcount:v1
          args: ["--only=split,total", "--concurrency=2", "--health=:8080"]
          env:
            - {name: NATS_URL, value: "tls://waybill.mq.svc:4222"}
            - {name: NATS_NKEY, value: /etc/waybill/wordcount.nk}
            - {name: NATS_CA, value: /etc/waybill/ca.pem}
          readinessProbe:
            httpGet: {path: /readyz, port: 8080}
          livenessProbe:
            httpGet: {path: /healthz, port: 8080}
          resources:
            requests: {cpu: 500m, memory: 256Mi}
          securityContext:
            runAsNonRoot: true
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
          volumeMounts:
            - {name: login, mountPath: /etc/waybill, readOnly: true}
      volumes:
        - {name: login, secret: {secretName: wordcount}}
