# Runs each Waybill service in its own container, with one shared NATS server.
#
#   docker compose -f deploy/compose/services.yaml up --build --wait
#   docker compose -f deploy/compose/services.yaml up --wait --scale router=2
#   waybill queue ls
#
# This mesh has no authentication, so it listens on loopback and all containers use the host network. To accept other
# hosts, see docs/how-to/secure-separate-services.md.
name: waybill-services

x-service: &service
  network_mode: host
  environment:
    WAYBILL_NATS: nats://127.0.0.1:4222
  healthcheck:
    test: [CMD, /program, --check]
    interval: 5s
    timeout: 6s
    retries: 5
    start_period: 30s
  depends_on:
    nats:
      condition: service_healthy
  read_only: true
  stop_grace_period: 30s
  restart: unless-stopped

services:
  nats:
    build:
      context: ../..
      dockerfile: deploy/compose/Dockerfile
      target: waybill
    command: [nats, --data, /data]
    network_mode: host
    volumes:
      - nats:/data
    healthcheck:
      test: [CMD, nc, -z, 127.0.0.1, "4222"]
      interval: 5s
      timeout: 3s
      retries: 5
      start_period: 30s
    stop_grace_period: 40s
    restart: unless-stopped

  registry:
    <<: *service
    build:
      context: ../..
      dockerfile: deploy/compose/Dockerfile
      target: service
      args:
        PROGRAM: ./services/registry/cmd/waybill-registry

  retry:
    <<: *service
    build:
      context: ../..
      dockerfile: deploy/compose/Dockerfile
      target: service
      args:
        PROGRAM: ./services/retry/cmd/waybill-retry

  dlq:
    <<: *service
    build:
      context: ../..
      dockerfile: deploy/compose/Dockerfile
      target: service
      args:
        PROGRAM: ./services/dlq/cmd/waybill-dlq

  # `waybill nats` syncs each write to disk before acknowledging it, so the router can report fsync durability.
  router:
    <<: *service
    build:
      context: ../..
      dockerfile: deploy/compose/Dockerfile
      target: service
      args:
        PROGRAM: ./services/router/cmd/waybill-router

  # http://127.0.0.1:8000
  gateway:
    <<: *service
    build:
      context: ../..
      dockerfile: deploy/compose/Dockerfile
      target: service
      args:
        PROGRAM: ./services/gateway/cmd/waybill-gateway

volumes:
  nats:
