---
- name: Look for databases
  basalt.cluster.ovn_database:
    address: "{{ basalt_address }}"
  check_mode: true
  changed_when: false
  register: ovn_databases_found

# If it started now, it would create databases that are not clustered.
- name: Install the database servers
  ansible.builtin.import_role:
    name: basalt.cluster.packages
  vars:
    packages_names: [ovn-central]
    packages_start: false

- name: Create the databases
  vars:
    ovn_with_cluster: "{{ ovn_central_variables | selectattr('ovn_databases_found.kinds', 'contains', 'clustered') | map(attribute='basalt_address') | list }}"
    ovn_with_data: "{{ ovn_central_variables | selectattr('ovn_databases_found.kinds') | map(attribute='basalt_address') | list }}"
    ovn_founders: "{{ ovn_with_cluster or (ovn_with_data + ovn_central_addresses)[:1] }}"
  block:
    # A task of its own: if the others had their files first, an interrupted run would leave them waiting for each other.
    - name: Create the cluster of databases
      basalt.cluster.ovn_database:
        address: "{{ basalt_address }}"
      when: ovn_founders == [basalt_address]

    - name: Join the cluster of databases
      basalt.cluster.ovn_database:
        address: "{{ basalt_address }}"
        join: "{{ ovn_founders | reject('eq', basalt_address) | list }}"
      when: ovn_founders != [basalt_address]

- name: Configure the database servers
  ansible.builtin.template:
    src: ovn-central.j2
    dest: /etc/default/ovn-central
    mode: "0644"
  register: ovn_central_configured

- name: Run the database servers
  basalt.cluster.service:
    name: ovn-central
    files: "{{ ovn_tls_files + ['/etc/default/ovn-central'] }}"
    pending: "{{ ovn_central_configured is changed or ovn_certificates is changed }}"

- name: Wait for the cluster of databases (ports 6643 and 6644)
  ansible.builtin.command: ovsdb-client --timeout=120 wait unix:/run/ovn/ovn{{ item.key }}_db.sock {{ item.value }} connected
  loop: "{{ {'nb': 'OVN_Northbound', 'sb': 'OVN_Southbound'} | dict2items }}"
  changed_when: false

- name: Let the databases listen  # noqa: run-once[task]
  when: inventory_hostname == ovn_centrals[0]
  block:
    - name: Look where the databases listen
      ansible.builtin.command: ovn-{{ item.key }}ctl --no-leader-only --timeout=30 get-connection
      loop: "{{ {'nb': 6641, 'sb': 6642} | dict2items }}"
      register: ovn_listeners
      changed_when: false
      failed_when: ovn_listeners.rc != 0 and not ansible_check_mode
      check_mode: false

    - name: Listen with TLS
      # The default probe of five seconds would drop chassis that are busy.
      ansible.builtin.command: >-
        {{ 'true' if ansible_check_mode }}
        ovn-{{ item.item.key }}ctl --no-leader-only --timeout=30 --inactivity-probe=60000 set-connection {{ ovn_listener }}
      loop: "{{ ovn_listeners.results }}"
      loop_control:
        label: "{{ ovn_listener }}"
      when: item.stdout.split()[-1:] != [ovn_listener]
      changed_when: true
      check_mode: false
      vars:
        ovn_listener: pssl:{{ item.item.value }}{{ ':[::]' if ':' in basalt_address }}
