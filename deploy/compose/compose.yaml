# Runs all Waybill services in one container, with an OpenTelemetry collector and an optional broker:
#
#   export COMPOSE_PROFILES=artemis   # or pulsar, rabbitmq or redis; leave unset for the built-in store
#   read -rs BROKER_PASSWORD && export BROKER_PASSWORD   # used in a URL: only letters, digits, "-", "_" and "."
#   docker compose -f deploy/compose/compose.yaml up --build --wait
#   waybill queue ls
#
# This mesh has no authentication, so it listens on the host network's loopback address. The other containers publish
# their ports on loopback. To accept other hosts, see docs/how-to/secure-a-mesh.md.
name: waybill

services:
  waybill:
    build:
      context: ../..
      dockerfile: deploy/compose/Dockerfile
    network_mode: host
    env_file: ${COMPOSE_PROFILES:-builtin}.env
    environment:
      OTEL_EXPORTER_OTLP_ENDPOINT: http://127.0.0.1:${COLLECTOR_PORT:-4318}
    volumes:
      - waybill:/data
    healthcheck:
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:8000/readyz"]
      interval: 5s
      timeout: 3s
      retries: 5
      start_period: 30s
    depends_on:
      artemis:
        condition: service_healthy
        required: false
      pulsar:
        condition: service_healthy
        required: false
      rabbitmq:
        condition: service_healthy
        required: false
      redis:
        condition: service_healthy
        required: false
      collector:
        condition: service_healthy
    stop_grace_period: 30s
    restart: unless-stopped

  artemis:
    image: apache/activemq-artemis:2.44.0
    profiles: [artemis]
    env_file: artemis.env
    environment:
      JAVA_ARGS_APPEND: -Dwaybill.host=0.0.0.0
    ports:
      - "127.0.0.1:${BROKER_PORT:-61613}:61613"
      - "127.0.0.1:${CONSOLE_PORT:-8161}:8161"
    volumes:
      - artemis:/var/lib/artemis-instance
      - ../brokers/artemis/broker.xml:/var/lib/artemis-instance/etc-override/broker.xml:ro
    healthcheck:
      test: [CMD, bash, -c, "exec 3<>/dev/tcp/127.0.0.1/61613"]
      interval: 5s
      timeout: 3s
      retries: 6
      start_period: 60s
    stop_grace_period: 60s
    restart: unless-stopped

  pulsar:
    image: apachepulsar/pulsar:4.2.4
    profiles: [pulsar]
    env_file: pulsar.env
    command:
      - sh
      - -c
      - bin/apply-config-from-env.py conf/standalone.conf && exec bin/pulsar standalone --no-functions-worker --no-stream-storage --advertised-address 127.0.0.1
    environment:
      PULSAR_MEM: -Xms256m -Xmx1g -XX:MaxDirectMemorySize=512m
      brokerServicePort: ${BROKER_PORT:-6650} # the port advertised to clients in lookups
    ports:
      - "127.0.0.1:${BROKER_PORT:-6650}:${BROKER_PORT:-6650}"
      - "127.0.0.1:${CONSOLE_PORT:-8080}:8080"
    volumes:
      - pulsar:/pulsar/data
    healthcheck:
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:8080/admin/v2/namespaces/public/default"]
      interval: 5s
      timeout: 3s
      retries: 6
      start_period: 90s
    stop_grace_period: 60s
    restart: unless-stopped

  rabbitmq:
    image: rabbitmq:4.0.5-alpine
    profiles: [rabbitmq]
    hostname: rabbitmq # RabbitMQ ties its data directory to the host name
    env_file: rabbitmq.env
    ports:
      - "127.0.0.1:${BROKER_PORT:-5672}:5672"
    volumes:
      - rabbitmq:/var/lib/rabbitmq
    healthcheck:
      test: [CMD, rabbitmq-diagnostics, -q, check_port_connectivity]
      interval: 10s
      timeout: 10s
      retries: 6
      start_period: 60s
    stop_grace_period: 60s
    restart: unless-stopped

  redis:
    image: redis:7.4.1-alpine
    profiles: [redis]
    user: redis
    env_file: redis.env
    # Pass the password through the environment to keep it out of process listings. Persistence is disabled.
    command: [sh, -c, "printf 'requirepass %s\\nsave \"\"\\n' \"$$REDIS_PASSWORD\" | exec redis-server -"]
    ports:
      - "127.0.0.1:${BROKER_PORT:-6379}:6379"
    healthcheck:
      test: [CMD-SHELL, 'REDISCLI_AUTH="$$REDIS_PASSWORD" redis-cli ping | grep -q PONG']
      interval: 5s
      timeout: 3s
      retries: 6
      start_period: 10s
    stop_grace_period: 10s
    restart: unless-stopped

  collector:
    build:
      # The official collector image has no tool for running a health check.
      dockerfile_inline: |
        FROM otel/opentelemetry-collector:0.119.0 AS collector
        FROM alpine:3.22.1
        COPY --from=collector /otelcol /usr/local/bin/otelcol
        USER 10001
        ENTRYPOINT ["otelcol", "--config", "/etc/collector.yaml"]
    ports:
      - "127.0.0.1:${COLLECTOR_PORT:-4318}:4318"
    volumes:
      - ./collector.yaml:/etc/collector.yaml:ro
    healthcheck:
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:13133/"]
      interval: 5s
      timeout: 3s
      retries: 5
      start_period: 10s
    restart: unless-stopped

volumes:
  waybill:
  artemis:
  pulsar:
  rabbitmq:
