# Scrapes Kelda. List the admin listener (kelda.admin.listener) of every node under `targets`.
# A cluster with ACLs or logins also needs the admin login: see "With TLS and a login" in monitoring.md.
global:
  scrape_interval: 15s
rule_files:
  - alerts.yml
scrape_configs:
  - job_name: kafka
    static_configs:
      - targets: ["localhost:9404"]
