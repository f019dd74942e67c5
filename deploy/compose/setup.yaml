# The first-start setup and the CLI, which every deployment includes.
services:
  # Creates the CA, the certificates, the initial users and a broker password, unless they exist. Only this container
  # mounts the CA's key. It copies to two other volumes what the servers and the admin's commands need.
  init:
    extends: {file: base.yaml, service: common}
    environment:
      HOSTS: ${PUBLIC_HOST:-localhost},waybill,nats,gateway,node1,node2,node3
    entrypoint: [sh, -ec]
    command:
      - |
        waybill init --if-missing --dir /etc/waybill --host "$$HOSTS"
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

volumes:
  secrets:
  server-secrets:
  admin-secrets:
  broker-secret:
