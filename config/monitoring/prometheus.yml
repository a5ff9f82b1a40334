# An example for Prometheus: scrapes one varved, with the rules beside this file.
global:
  scrape_interval: 15s
  evaluation_interval: 15s
rule_files:
  - varve.rules.yml
scrape_configs:
  - job_name: varve
    # If the server has tokens, a token with the scope metrics:
    # authorization: {credentials_file: /etc/prometheus/varve.token}
    # With TLS:
    # scheme: https
    # tls_config: {ca_file: /etc/prometheus/varve-ca.pem}
    static_configs:
      - targets: ['127.0.0.1:7070']
