# A secured mesh with one NATS server and a container per service. See docs/how-to/deploy-with-compose.md.
#
#   docker compose -f services.yaml up --build --wait --scale router=3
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
    build: {target: service, args: {PROGRAM: ./services/registry/cmd/waybill-registry}}

  retry:
    <<: *service
    build: {target: service, args: {PROGRAM: ./services/retry/cmd/waybill-retry}}

  dlq:
    <<: *service
    build: {target: service, args: {PROGRAM: ./services/dlq/cmd/waybill-dlq}}

  router:
    <<: *service
    build: {target: service, args: {PROGRAM: ./services/router/cmd/waybill-router}}
    command: [--broker-secrets, /etc/waybill-broker]

  gateway:
    <<: *service
    build: {target: service, args: {PROGRAM: ./services/gateway/cmd/waybill-gateway}}
    command:
      - --http=0.0.0.0:8000
      - --auth
      - --http-cert-file=/etc/waybill/server.pem
      - --http-key-file=/etc/waybill/server-key.pem
    # To scale the gateway, set HTTP_PORT to a range such as 8000-8002.
    ports: ["${BIND:-127.0.0.1}:${HTTP_PORT:-8000}:8000"]

volumes:
  data:
