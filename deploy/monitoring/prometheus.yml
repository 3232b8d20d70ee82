# An example for Prometheus. Replace the addresses and the paths. See docs/operations/monitoring.md.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yml]

scrape_configs:
  - job_name: moim
    # `moim user create prometheus +info` prints the password.
    basic_auth:
      username: prometheus
      password_file: /etc/prometheus/moim.password
    # Remove the next two lines if the servers have no TLS.
    scheme: https
    tls_config: {ca_file: /etc/prometheus/moim-ca.pem}
    static_configs:
      - targets: ["10.0.0.1:7379", "10.0.0.2:7379", "10.0.0.3:7379"]
