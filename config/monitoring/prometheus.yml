# An example Prometheus configuration. It scrapes one varved and loads the rules next to this file.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files:
  - varve.rules.yml
scrape_configs:
  - job_name: varve
    # If the server has tokens, use one with the metrics scope:
    # authorization: {credentials_file: /etc/prometheus/varve.token}
    # With TLS:
    # scheme: https
    # tls_config: {ca_file: /etc/prometheus/varve-ca.pem}
    static_configs:
      - targets: ['127.0.0.1:7070']
