---
# It starts once it has its configuration.
- name: Install Prometheus
  ansible.builtin.import_role:
    name: basalt.cluster.packages
  vars:
    packages_names: [prometheus, openssl]
    packages_start: false

- name: Create the folder for the files about the cluster
  ansible.builtin.file:
    path: "{{ monitoring_folder }}"
    state: directory
    owner: root
    group: root
    mode: "0755"
