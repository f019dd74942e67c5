# See docs/how-to/deploy-on-kubernetes.md.

# combined: each node runs NATS and all services (waybill up).
# separate: the nodes run only NATS (waybill nats), and each service is a Deployment.
mode: combined

# No images are published. Build them from deploy/Dockerfile and push them as REGISTRY/waybill and, for the mode
# separate, as REGISTRY/waybill-SERVICE.
image:
  registry: "" # required
  tag: "" # required for every image that has no tag of its own below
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

# Used only in the mode separate.
services:
  registry: {replicas: 2, tag: "", args: [], resources: {}}
  router: {replicas: 2, tag: "", args: [], resources: {}}
  retry: {replicas: 2, tag: "", args: [], resources: {}}
  dlq: {replicas: 2, tag: "", args: [], resources: {}}
  gateway: {replicas: 2, tag: "", args: [], resources: {}}

# With a URL, the services use that NATS, and the chart creates no nodes. Requires the mode separate.
externalNATS:
  url: ""
  secret: "" # an existing Secret with the login's files
  files: {} # the key in that Secret for each login variable, such as {NATS_CREDS: waybill.creds, NATS_CA: ca.pem}
