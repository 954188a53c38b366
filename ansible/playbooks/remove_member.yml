---
# Takes the host that the variable `member` names out of the cluster. For a broken machine, also set `machine_is_off`.
- name: Remove the member
  hosts: basalt:!{{ member | default('nobody') }}
  gather_facts: false
  any_errors_fatal: true
  roles:
    - role: basalt.cluster.preflight
      preflight_leaving: "{{ member | default('?') }}"
    - role: basalt.cluster.removal
      removal_machine_is_off: "{{ machine_is_off | default(false) }}"

- name: Clean up its machine
  hosts: "{{ '!all' if machine_is_off | default(false) | bool else member | default('!all') }}"
  gather_facts: false
  tasks:
    - name: Stop its services, and delete its state
      ansible.builtin.import_role:
        name: basalt.cluster.removal
        tasks_from: machine
