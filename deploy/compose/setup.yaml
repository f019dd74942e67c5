# The first-start setup and the CLI, which every deployment includes.
services:
  # Creates the CA, the certificates, the initial users and a broker password, unless they exist, and renews a
  # certificate that lacks one of the hosts. Only this container mounts the CA's key. It copies to two other volumes
  # what the servers and the admin's commands need.
  init:
    extends: {file: base.yaml, service: common}
    build:
      context: ../..
      dockerfile: deploy/Dockerfile
      target: waybill
      args: {VERSION: "${BUILD_VERSION:-dev}"}
    environment:
      HOSTS: ${PUBLIC_HOST:-localhost},waybill,nats,gateway,node1,node2,node3
    entrypoint: [sh, -ec]
    command:
      - |
        setup() { waybill init --dir /etc/waybill --host "$$HOSTS" "$$@"; }
        test -f /etc/waybill/waybill.yaml || setup
        setup --if-missing >/dev/null 2>&1 || setup --renew-certificate
        test -s /etc/waybill-broker/password || od -An -N16 -tx1 /dev/urandom | tr -d ' ' > /etc/waybill-broker/password
        cd /etc/waybill
        cp waybill.yaml users.json ca.pem server.pem server-key.pem node.pem node-key.pem service.nk /etc/waybill-server
        cp ca.pem admin.nk /etc/waybill-admin
    volumes:
      - secrets:/etc/waybill
      - server-secrets:/etc/waybill-server
      - admin-secrets:/etc/waybill-admin
      - broker-secret:/etc/waybill-broker

  # docker compose run --rm cli queue ls
  cli:
    extends: {file: base.yaml, service: admin}
    profiles: [cli]
    command: [mesh, stats]
    logging: {driver: none} # the engine would copy the output, such as a backup, to its logs
    volumes: [/tmp]

  # docker compose run --rm -T restore --resume < ~/mesh.tar.zst
  restore:
    extends: {file: base.yaml, service: common}
    profiles: [cli]
    entrypoint: [waybill, restore, "-"]
    environment:
      NATS_NKEY: /etc/waybill/service.nk
    volumes: ["server-secrets:/etc/waybill:ro", /tmp]

volumes:
  secrets:
  server-secrets:
  admin-secrets:
  broker-secret:
