---
# Changes nothing. The other playbooks begin with it.
- name: Check the hosts
  hosts: basalt
  gather_facts: false
  any_errors_fatal: true
  roles:
    - basalt.cluster.preflight
