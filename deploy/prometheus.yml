# Scrapes the nodes of compose.yaml; for others change the targets.
global:
  scrape_interval: 5s
  evaluation_interval: 5s
rule_files: [alerts.yml]
scrape_configs:
  - job_name: kvcluster
    static_configs:
      - targets: ["10.77.0.11:8090", "10.77.0.12:8090", "10.77.0.13:8090"]
  # List each proxy, picker and query server by its --metrics-listen address. compose.yaml runs none.
  - job_name: kvcluster-routers
    static_configs:
      - targets: []
