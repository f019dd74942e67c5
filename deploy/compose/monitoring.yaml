# The profile monitoring. Neither user interface has a login, so both are published only on loopback.
#
#   TRACES_ENDPOINT=http://jaeger:4318 docker compose --profile monitoring up --build --wait
services:
  prometheus-user:
    extends: {file: base.yaml, service: add-user}
    profiles: [monitoring]
    environment: {USER_NAME: prometheus, USER_FLAGS: --role viewer}
    volumes: ["prometheus-credentials:/credentials"]

  prometheus:
    image: prom/prometheus:v3.5.0
    profiles: [monitoring]
    ports: ["127.0.0.1:9090:9090"]
    volumes:
      - ./prometheus.yaml:/etc/prometheus/prometheus.yml:ro
      - ../alerts/waybill.rules.yaml:/etc/prometheus/waybill.rules.yaml:ro
      - prometheus-credentials:/credentials:ro
      - prometheus:/prometheus
    healthcheck:
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:9090/-/ready"]
      interval: 5s
      start_period: 30s
    depends_on:
      prometheus-user: {condition: service_completed_successfully}
    restart: unless-stopped

  # Keeps traces in memory.
  jaeger:
    image: jaegertracing/jaeger:2.10.0
    profiles: [monitoring]
    ports: ["127.0.0.1:16686:16686"]
    healthcheck:
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:16686/"]
      interval: 5s
      start_period: 30s
    restart: unless-stopped

volumes:
  prometheus:
  prometheus-credentials:
