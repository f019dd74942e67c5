# One profile per broker, such as: docker compose --profile rabbitmq up --build --wait
#
# A profile starts the broker, which is reachable only inside the network, and a container that applies
# brokers/NAME.yaml to the mesh. The password is the one that the init container has generated.

x-broker: &broker
  depends_on:
    init: {condition: service_completed_successfully}
  stop_grace_period: 60s
  restart: unless-stopped

x-check: &check {interval: 5s, timeout: 10s, retries: 6, start_period: 2m}

x-use: &use
  extends: {file: base.yaml, service: admin}
  entrypoint: [sh, -ec]
  # The container stays up, because `up --wait` fails if one exits. It is healthy while the mesh uses the broker.
  command: ["waybill mesh ready --wait 5m; waybill config apply /broker.yaml; exec tail -f /dev/null"]
  init: true
  healthcheck: {<<: *check, test: [CMD, waybill, config, diff, /broker.yaml]}

services:
  artemis:
    <<: *broker
    image: apache/artemis:2.58.0
    profiles: [artemis]
    entrypoint: [sh, -ec]
    # A volume that an image before 2.50 has created refers to that image's installation directory.
    command:
      - |
        [ ! -f etc/artemis.profile ] || sed -i 's|/opt/activemq-artemis|/opt/artemis|' etc/*.profile
        ARTEMIS_PASSWORD=$$(cat /etc/waybill-broker/password) exec /docker-run.sh run
    environment:
      ARTEMIS_USER: waybill
      JAVA_ARGS_APPEND: -Dwaybill.host=0.0.0.0
    volumes:
      - broker-secret:/etc/waybill-broker:ro
      - artemis:/var/lib/artemis-instance
      - ../brokers/artemis/broker.xml:/var/lib/artemis-instance/etc-override/broker.xml:ro
    healthcheck: {<<: *check, test: [CMD, bash, -c, "exec 3<>/dev/tcp/127.0.0.1/61613"]}

  use-artemis:
    <<: *use
    profiles: [artemis]
    volumes: ["./brokers/artemis.yaml:/broker.yaml:ro"]
    depends_on: {artemis: {condition: service_healthy}}

  # Pulsar runs without authentication.
  pulsar:
    <<: *broker
    image: apachepulsar/pulsar:5.0.1
    profiles: [pulsar]
    command: [bin/pulsar, standalone, --no-functions-worker, --no-stream-storage, --advertised-address, pulsar]
    environment:
      PULSAR_MEM: -Xms256m -Xmx1g -XX:MaxDirectMemorySize=512m
    volumes: ["pulsar:/pulsar/data"]
    healthcheck:
      <<: *check
      test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:8080/admin/v2/namespaces/public/default"]

  use-pulsar:
    <<: *use
    profiles: [pulsar]
    volumes: ["./brokers/pulsar.yaml:/broker.yaml:ro"]
    depends_on: {pulsar: {condition: service_healthy}}

  rabbitmq:
    <<: *broker
    image: rabbitmq:4.4.2-alpine
    profiles: [rabbitmq]
    hostname: rabbitmq # RabbitMQ ties its data directory to the host name
    user: rabbitmq
    entrypoint: [sh, -ec]
    command: ["RABBITMQ_DEFAULT_PASS=$$(cat /etc/waybill-broker/password) exec docker-entrypoint.sh rabbitmq-server"]
    environment:
      RABBITMQ_DEFAULT_USER: waybill
    volumes: ["broker-secret:/etc/waybill-broker:ro", "rabbitmq:/var/lib/rabbitmq"]
    healthcheck: {<<: *check, test: [CMD, nc, -z, 127.0.0.1, "5672"]}

  use-rabbitmq:
    <<: *use
    profiles: [rabbitmq]
    volumes: ["./brokers/rabbitmq.yaml:/broker.yaml:ro"]
    depends_on: {rabbitmq: {condition: service_healthy}}

  redis:
    <<: *broker
    image: redis:8.12.2-alpine
    profiles: [redis]
    user: redis
    entrypoint: [sh, -ec]
    # Standard input keeps the password out of process listings. Waybill stores nothing in Redis.
    command:
      - |
        exec redis-server - <<END
        bind 0.0.0.0
        save ""
        requirepass $$(cat /etc/waybill-broker/password)
        END
    volumes: ["broker-secret:/etc/waybill-broker:ro"]
    healthcheck:
      <<: *check
      test: [CMD-SHELL, "REDISCLI_AUTH=$$(cat /etc/waybill-broker/password) redis-cli -h localhost ping | grep -q PONG"]

  use-redis:
    <<: *use
    profiles: [redis]
    volumes: ["./brokers/redis.yaml:/broker.yaml:ro"]
    depends_on: {redis: {condition: service_healthy}}

volumes:
  artemis:
  pulsar:
  rabbitmq:
