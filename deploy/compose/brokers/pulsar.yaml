adapter:
  name: pulsar
  config:
    url: pulsar://pulsar:6650
    admin_url: http://pulsar:8080
