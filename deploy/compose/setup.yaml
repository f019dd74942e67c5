# The first-start setup and the CLI, which every deployment includes.
services:
  # Creates the CA, the certificates, the initial users and a broker password, unless they exist.
  init:
    extends: {file: base.yaml, service: common}
    environment:
      HOSTS: ${PUBLIC_HOST:-localhost},waybill,nats,gateway,node1,node2,node3
    entrypoint: [sh, -ec]
    command:
      - |
        waybill init --if-missing --dir /etc/waybill --host "$$HOSTS"
        test -s /etc/waybill-broker/password || od -An -N16 -tx1 /dev/urandom | tr -d ' ' > /etc/waybill-broker/password
    volumes: ["secrets:/etc/waybill", "broker-secret:/etc/waybill-broker"]

  # docker compose run --rm cli queue ls
  cli:
    extends: {file: base.yaml, service: admin}
    profiles: [cli]
    command: [stats]

volumes:
  secrets:
  broker-secret:
