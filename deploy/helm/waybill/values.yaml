# See docs/how-to/deploy-on-kubernetes.md. The chart refuses a value that has no effect in the selected mode.
#
# podTemplate and serviceOverrides are overrides: partial Kubernetes objects that are merged into the chart's own.
#   - Maps are merged, and null removes a key.
#   - Items of containers, env, ports and volumes are merged by name, and those of volumeMounts by mountPath.
#   - Any other list replaces the chart's list.

# combined: each node runs NATS and all services (waybill up).
# separate: the nodes run only NATS (waybill nats), and each service is a Deployment.
mode: combined

# The images are REGISTRY/waybill and, for the mode separate, REGISTRY/waybill-SERVICE. deploy/build-images.sh builds them.
image:
  registry: "" # required
  tag: "" # required for every image that has no tag of its own below; quote a tag such as "1.0" or "0123"
  pullSecrets: []

# Names of existing Secrets.
secrets:
  tls: waybill-tls # tls.crt, tls.key and ca.crt, for clients
  nodeTLS: waybill-node-tls # tls.crt, tls.key and ca.crt, for connections between nodes
  users: waybill-users # users.json and service.nk

# Additional environment variables of all containers, in the format of a pod specification.
env: []

nodes:
  replicas: 3
  tag: ""
  args: []
  storage: 10Gi
  storageClass: "" # the default class
  # required: at most one node per Kubernetes node. preferred: also schedule on a smaller cluster.
  antiAffinity: required
  resources:
    requests: {cpu: 500m, memory: 1Gi}
    limits: {memory: 1Gi}
  # An override of the pod template, for example:
  #   spec:
  #     nodeSelector: {pool: storage}
  #     volumes: [{name: broker, secret: {secretName: rabbitmq-ca}}]
  #     containers: [{name: waybill, volumeMounts: [{name: broker, mountPath: /etc/waybill-broker}]}]
  podTemplate: {}
  # The chart refuses to restart the nodes while only some are ready. This permits it for one revision of the release,
  # which the error names, so --reuse-values does not carry the permission over to later upgrades.
  forceRevision: 0

# Settings of registry, router, retry, dlq and gateway. Requires the mode separate. Each has these defaults:
#   router:
#     replicas: 2
#     tag: ""
#     args: []
#     resources: {requests: {cpu: 100m, memory: 1Gi}, limits: {memory: 1Gi}} # 512Mi for registry and gateway
#     podTemplate: {} # an override; the container has the service's name
# resources replaces the whole default. The lowest memory limit of router, retry and dlq determines the quotas.
services: {}

# An override of each Kubernetes Service, such as {spec: {type: LoadBalancer}}.
serviceOverrides:
  nats: {} # RELEASE
  http: {} # RELEASE-http
  nodes: {} # RELEASE-nodes, which is headless

# With a Secret, the chart creates a ServiceMonitor of the Prometheus Operator, which scrapes each gateway.
serviceMonitor:
  secret: "" # an existing Secret with ca.crt, and with the token of a user with the role metrics under the key token
  labels: {} # by which your Prometheus selects ServiceMonitors

# With a URL, the services use that NATS, and the chart creates no nodes. Requires the mode separate.
externalNATS:
  url: ""
  secret: "" # an existing Secret with the login's files
  files: {} # the key in that Secret for each login variable, such as {NATS_CREDS: waybill.creds, NATS_CA: ca.pem}
