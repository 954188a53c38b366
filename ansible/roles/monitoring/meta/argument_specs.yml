---
argument_specs:
  main:
    short_description: Prometheus with alert rules and a dashboard for a Basalt cluster
    description:
      - Installs Prometheus, and has it scrape all hosts of the group C(basalt) with a certificate that can only read metrics.
      - Needs C(basalt_name) and C(basalt_address) of those hosts, and C(basalt_first), the one that is asked to trust the certificate.
    options:
      monitoring_interval:
        description: Time between two scrapes, and between two evaluations of the rules. At most a minute.
        type: str
        default: 15s
      monitoring_alertmanagers:
        description: Alertmanagers that get the alerts, as C(HOST:PORT).
        type: list
        elements: str
        default: []
      monitoring_skipped_alerts:
        description: Names of alerts that are not installed.
        type: list
        elements: str
        default: []
      monitoring_scrape_configs:
        description: More jobs, in the form of Prometheus's C(scrape_configs).
        type: list
        elements: dict
        default: []
      monitoring_rule_files:
        description: More files with rules on the host, or patterns for them.
        type: list
        elements: str
        default: []
      monitoring_foreign_config:
        description:
          - What happens to a C(prometheus.yml) that is neither Debian's nor the role's.
          - C(refuse) fails, C(replace) leaves a copy beside it, and C(keep) does not touch it.
        type: str
        choices: [refuse, replace, keep]
        default: refuse
      monitoring_url:
        description: Where the role and Grafana reach Prometheus, from its own host.
        type: str
        default: http://localhost:9090
      monitoring_socket:
        description: The unix socket of C(basaltd) on C(basalt_first).
        type: path
        default: /var/lib/basalt/unix.socket
