---
- name: Backup targets
  ansible.builtin.include_tasks: targets.yml
  when: backup_targets | length > 0

- name: Create the folder for the state
  ansible.builtin.file:
    path: "{{ backup_state_folder }}"
    state: directory
    mode: "0700"

- name: Save the state regularly
  ansible.builtin.include_tasks: timer.yml
  vars:
    backup_unit: basalt-save-state
    backup_title: Backup of the state of the Basalt cluster
    backup_time: "{{ backup_state_time }}"
    # In a unit, %% is a percent sign, and $$ a dollar sign.
    backup_commands: ["/bin/sh -c 'exec basaltd --save-state \"$$0/state-$$(date +%%a)\"' {{ backup_state_folder | replace('%', '%%') | to_json }}"]

- name: Save it for the first time  # noqa: command-instead-of-module
  ansible.builtin.command:
    cmd: systemctl start basalt-save-state.service
    creates: "{{ backup_state_folder }}/state-*"
  when: backup_state_time != ''

- name: Try a backup of each target regularly
  ansible.builtin.include_tasks: timer.yml
  vars:
    backup_unit: basalt-verify-backups
    backup_title: Trial restore of Basalt's backups
    backup_time: "{{ backup_verify_time if backup_targets and inventory_hostname == basalt_first else '' }}"
    # With the minus, a failure does not keep the next target from its turn. The cluster warns of it.
    backup_commands: "{{ backup_targets | map(attribute='name') | map('regex_replace', '^', '-/usr/bin/basalt --remote local backup verify ') | list }}"
