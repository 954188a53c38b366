---
# The host that the variable `member` names is a new machine, and the old one is off for good.
- name: Remove the old member
  hosts: basalt
  gather_facts: false
  any_errors_fatal: true
  roles:
    - role: basalt.cluster.preflight
      preflight_replaced: "{{ member | default('?') }}"
    - role: basalt.cluster.removal
      removal_machine_is_off: true
      # Once the new machine has begun to join, the member and the servers of this name are its own.
      when: hostvars[member].preflight_findings.agent.state == 'new'

- name: Set up the new one
  ansible.builtin.import_playbook: site.yml
  vars:
    preflight_replaced: "{{ member if ansible_check_mode else '' }}"
