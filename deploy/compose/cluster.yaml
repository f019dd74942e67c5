# A secured three-node cluster. See docs/how-to/deploy-with-compose.md.
#
#   docker compose -f cluster.yaml up --build --wait
#   docker compose -f cluster.yaml run --rm cli cluster status
#
# `up` replaces all changed nodes at once. To upgrade or reconfigure a running cluster, follow the guide.
name: waybill-cluster
include: [setup.yaml, brokers.yaml, monitoring.yaml]

# The nodes announce their names in the network to clients. A client on the host cannot resolve those names, so it
# needs all three published ports in its URL.
x-cluster: &cluster
  WAYBILL_CLUSTER_LISTEN: 0.0.0.0:6222
  WAYBILL_PEERS: node1:6222,node2:6222,node3:6222

services:
  node1:
    extends: {file: base.yaml, service: node}
    environment:
      <<: *cluster
      WAYBILL_NAME: node1
      WAYBILL_HTTP_ADVERTISE: ${PUBLIC_HOST:-localhost}:8000
      WAYBILL_ADVERTISE: node1:4222
      WAYBILL_CLUSTER_ADVERTISE: node1:6222
    ports: ["${BIND:-127.0.0.1}:4222:4222", "${BIND:-127.0.0.1}:8000:8000"]
    volumes: ["node1:/data"]

  node2:
    extends: {file: base.yaml, service: node}
    environment:
      <<: *cluster
      WAYBILL_NAME: node2
      WAYBILL_HTTP_ADVERTISE: ${PUBLIC_HOST:-localhost}:8001
      WAYBILL_ADVERTISE: node2:4222
      WAYBILL_CLUSTER_ADVERTISE: node2:6222
    ports: ["${BIND:-127.0.0.1}:4223:4222", "${BIND:-127.0.0.1}:8001:8000"]
    volumes: ["node2:/data"]

  node3:
    extends: {file: base.yaml, service: node}
    environment:
      <<: *cluster
      WAYBILL_NAME: node3
      WAYBILL_HTTP_ADVERTISE: ${PUBLIC_HOST:-localhost}:8002
      WAYBILL_ADVERTISE: node3:4222
      WAYBILL_CLUSTER_ADVERTISE: node3:6222
    ports: ["${BIND:-127.0.0.1}:4224:4222", "${BIND:-127.0.0.1}:8002:8000"]
    volumes: ["node3:/data"]

volumes:
  node1:
  node2:
  node3:
