# A secured mesh with one NATS server and a container per service. See docs/how-to/deploy-with-compose.md.
#
#   docker compose -f services.yaml up --build --wait
#   docker compose -f services.yaml run --rm cli mesh stats
name: waybill-services
include: [setup.yaml, brokers.yaml, monitoring.yaml]

x-service: &service
  extends: {file: base.yaml, service: server}
  environment:
    WAYBILL_NAME: "{env:HOSTNAME}" # the container id, which differs between the replicas of a service
  healthcheck:
    test: [CMD, /program, --check]
  depends_on:
    nats: {condition: service_healthy}

x-build: &build {context: ../.., dockerfile: deploy/Dockerfile, target: service}
x-version: &version {VERSION: "${BUILD_VERSION:-dev}"}

services:
  nats:
    extends: {file: base.yaml, service: server}
    command: [nats, --config, /etc/waybill/waybill.yaml, --data, /data, --listen, "0.0.0.0:4222"]
    healthcheck:
      test: [CMD, waybill, mesh, ready, --nats-only]
    ports: ["${BIND:-127.0.0.1}:${NATS_PORT:-4222}:4222"]
    volumes: ["data:/data"]

  registry:
    <<: *service
    image: ${COMPOSE_PROJECT_NAME}-registry
    build: {<<: *build, args: {<<: *version, PROGRAM: ./services/registry/cmd/waybill-registry}}
    scale: ${REGISTRY_SCALE:-1}

  retry:
    <<: *service
    image: ${COMPOSE_PROJECT_NAME}-retry
    build: {<<: *build, args: {<<: *version, PROGRAM: ./services/retry/cmd/waybill-retry}}
    scale: ${RETRY_SCALE:-1}

  dlq:
    <<: *service
    image: ${COMPOSE_PROJECT_NAME}-dlq
    build: {<<: *build, args: {<<: *version, PROGRAM: ./services/dlq/cmd/waybill-dlq}}
    scale: ${DLQ_SCALE:-1}

  router:
    <<: *service
    image: ${COMPOSE_PROJECT_NAME}-router
    build: {<<: *build, args: {<<: *version, PROGRAM: ./services/router/cmd/waybill-router}}
    scale: ${ROUTER_SCALE:-1}
    command: [--broker-secrets, /etc/waybill-broker]

  gateway:
    <<: *service
    image: ${COMPOSE_PROJECT_NAME}-gateway
    build: {<<: *build, args: {<<: *version, PROGRAM: ./services/gateway/cmd/waybill-gateway}}
    scale: ${GATEWAY_SCALE:-1}
    command:
      - --http=0.0.0.0:8000
      - --auth
      - --http-cert-file=/etc/waybill/server.pem
      - --http-key-file=/etc/waybill/server-key.pem
    # To scale the gateway, set HTTP_PORT to a range such as 8000-8002.
    ports: ["${BIND:-127.0.0.1}:${HTTP_PORT:-8000}:8000"]

volumes:
  data:
