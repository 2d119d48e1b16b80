# Scrapes the nodes of one cluster. The credentials_file is a copy of their read.token, which can change nothing:
# docs/operating/deployment.md#prometheus-on-another-machine
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [spillgate.rules.yml]

scrape_configs:
  - job_name: spillgate
    authorization: { credentials_file: /etc/prometheus/spillgate.token }
    static_configs:
      - targets: ["10.0.0.1:8470", "10.0.0.2:8470", "10.0.0.3:8470"]
