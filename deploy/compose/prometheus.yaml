global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files: [/etc/prometheus/waybill.rules.yaml]
scrape_configs:
  - job_name: waybill
    scheme: https
    authorization:
      credentials_file: /credentials/prometheus.token
    tls_config:
      ca_file: /credentials/ca.pem
    static_configs:
      - targets: ["gateway:8000"] # any gateway reports the whole mesh
