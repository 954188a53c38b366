---
# Upgrades one member after another, and stops at the first trouble.
- name: Check the hosts
  ansible.builtin.import_playbook: preflight.yml

- name: Upgrade the members
  hosts: basalt
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  roles:
    - basalt.cluster.upgrade
