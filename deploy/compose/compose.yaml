# A secured mesh in one container. See docs/how-to/deploy-with-compose.md.
#
#   docker compose up --build --wait
#   docker compose run --rm cli mesh stats
name: waybill
include: [setup.yaml, brokers.yaml, monitoring.yaml]

services:
  waybill:
    extends: {file: base.yaml, service: node}
    environment:
      WAYBILL_NAME: waybill
      WAYBILL_HTTP_ADVERTISE: ${PUBLIC_HOST:-localhost}:${HTTP_PORT:-8000}
    ports: ["${BIND:-127.0.0.1}:${NATS_PORT:-4222}:4222", "${BIND:-127.0.0.1}:${HTTP_PORT:-8000}:8000"]
    volumes: ["data:/data"]

volumes:
  data:
