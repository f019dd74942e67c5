# The profile monitoring. The user interfaces need no login, so they are published only on loopback.
#
#   TRACES_ENDPOINT=http://jaeger:4318 docker compose --profile monitoring up --build --wait
services:
  prometheus-user:
    extends: {file: base.yaml, service: add-user}
    profiles: [monitoring]
    environment: {USER_NAME: prometheus, USER_FLAGS: --role metrics}
    volumes: ["prometheus-credentials:/credentials"]

  prometheus:
    image: prom/prometheus:v3.5.0
    profiles: [monitoring]
    command: [--config.file=/etc/prometheus/prometheus.yml, --storage.tsdb.path=/prometheus, --enable-feature=exemplar-storage]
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

  # Has only anonymous viewers, so it needs no volume.
  grafana:
    image: grafana/grafana:12.1.1
    profiles: [monitoring]
    ports: ["127.0.0.1:3000:3000"]
    environment:
      GF_AUTH_ANONYMOUS_ENABLED: "true"
      GF_AUTH_DISABLE_LOGIN_FORM: "true"
      GF_AUTH_BASIC_ENABLED: "false"
      GF_ANALYTICS_REPORTING_ENABLED: "false"
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: /etc/grafana/dashboards/waybill.json
    volumes:
      - ./grafana/datasources.yaml:/etc/grafana/provisioning/datasources/waybill.yaml:ro
      - ./grafana/dashboards.yaml:/etc/grafana/provisioning/dashboards/waybill.yaml:ro
      - ../grafana/waybill.json:/etc/grafana/dashboards/waybill.json:ro
    healthcheck:
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:3000/api/health"]
      interval: 5s
      start_period: 60s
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
