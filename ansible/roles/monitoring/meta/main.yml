---
galaxy_info:
  author: The Basalt developers
  description: Prometheus with alert rules and a dashboard for a Basalt cluster
  license: Apache-2.0
  min_ansible_version: "2.14"
  platforms:
    - name: Debian
      versions: [bookworm]
dependencies: []
