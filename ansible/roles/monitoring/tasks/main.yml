---
- name: Find out who has written prometheus.yml
  ansible.builtin.import_tasks: ownership.yml

- name: Install Prometheus
  ansible.builtin.import_tasks: packages.yml

- name: Let Prometheus and the cluster trust each other
  ansible.builtin.import_tasks: certificates.yml

- name: Configure Prometheus
  ansible.builtin.import_tasks: config.yml

- name: Run Prometheus with that configuration
  ansible.builtin.import_tasks: service.yml

- name: Provide the dashboard
  ansible.builtin.import_tasks: grafana.yml
