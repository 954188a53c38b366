---
# Upgrades one member after another, and stops at the first trouble.
- name: Check the hosts
  ansible.builtin.import_playbook: preflight.yml

- name: Check that a rolling upgrade is possible
  hosts: basalt
  gather_facts: false
  any_errors_fatal: true
  tasks:
    - name: Stop if a member is older than 0.1.0
      ansible.builtin.fail:
        msg: >-
          {{ basalt_name }} runs a build before 0.1.0. Upgrade the cluster to 0.1.0 first, with the collection of that version,
          or upgrade all members at once by hand: see /usr/share/doc/basalt/node/docs/upgrade.md
      when: preflight_agent.predates_0_1_0 | default(false)

- name: Upgrade the members
  hosts: basalt
  gather_facts: false
  serial: 1
  any_errors_fatal: true
  roles:
    - basalt.cluster.upgrade
