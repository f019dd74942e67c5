# Definitions that the other files extend. Do not start this file.
#
# In every deployment, containers reach NATS at tls://nats:4222 and the HTTP API at https://gateway:8000.
services:
  # Only the service init builds this image. With an image for each service, `up --build` would leave the services of
  # inactive profiles, such as cli, on the previous version.
  common:
    image: ${COMPOSE_PROJECT_NAME}-waybill
    pull_policy: never
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
    environment:
      NATS_URL: tls://nats:4222
      NATS_CA: /etc/waybill/ca.pem

  # A container that runs commands as the user admin.
  admin:
    extends: common
    environment:
      NATS_NKEY: /etc/waybill/admin.nk
    volumes: ["admin-secrets:/etc/waybill:ro"]
    depends_on:
      init: {condition: service_completed_successfully}

  # A long-running part of the mesh.
  server:
    extends: common
    environment:
      NATS_NKEY: /etc/waybill/service.nk
      OTEL_EXPORTER_OTLP_ENDPOINT: ${TRACES_ENDPOINT:-}
    volumes: ["server-secrets:/etc/waybill:ro", "broker-secret:/etc/waybill-broker:ro"]
    healthcheck: {interval: 5s, timeout: 15s, retries: 5, start_period: 2m}
    depends_on:
      # Compose stops a changed container before it runs init. If init fails, the server starts with its previous files.
      init: {condition: service_completed_successfully, required: false}
      # After a restart, the routers need the broker that the stored configuration names.
      artemis: {condition: service_healthy, required: false}
      pulsar: {condition: service_healthy, required: false}
      rabbitmq: {condition: service_healthy, required: false}
      redis: {condition: service_healthy, required: false}
    stop_grace_period: 60s # the drain timeout is 10 s; final commits and closing the store follow it
    restart: unless-stopped

  # NATS and one instance of each service.
  node:
    extends: server
    command: [up, --config, /etc/waybill/waybill.yaml]
    environment:
      WAYBILL_DATA: /data
      WAYBILL_LISTEN: 0.0.0.0:4222
      WAYBILL_HTTP: 0.0.0.0:8000
      WAYBILL_AWAIT_RESTORE: ${AWAIT_RESTORE:-false}
      WAYBILL_BROKER_SECRETS: /etc/waybill-broker
      NATS_URL: tls://localhost:4222 # for the health check
    healthcheck:
      test: [CMD-SHELL, 'waybill mesh ready --node "$$WAYBILL_NAME"']
    networks:
      default: {aliases: [nats, gateway]}

  # Creates the user $USER_NAME once, and puts its credentials and the CA certificate in the volume at /credentials.
  # The files are readable by every user id, so mount that volume only in the containers that act as this user.
  add-user:
    extends: admin
    working_dir: /credentials
    entrypoint: [sh, -ec]
    command:
      - |
        waybill mesh ready --wait 5m
        test -f "$$USER_NAME.token" || waybill user add "$$USER_NAME" $$USER_FLAGS
        cp "$$NATS_CA" .
        chmod a+r ./*
