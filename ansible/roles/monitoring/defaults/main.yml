---
monitoring_interval: 15s
monitoring_alertmanagers: []
monitoring_skipped_alerts: []
monitoring_scrape_configs: []
monitoring_rule_files: []
monitoring_foreign_config: refuse
monitoring_url: http://localhost:9090
monitoring_socket: /var/lib/basalt/unix.socket
