---
- name: Look for the packages
  ansible.builtin.command:
    argv: [dpkg-query, --show, "--showformat=${db:Status-Status}", "{{ item }}"]
  loop: "{{ monitoring_packages }}"
  register: monitoring_status
  changed_when: false
  failed_when: false
  check_mode: false

- name: Note which are missing
  ansible.builtin.set_fact:
    monitoring_missing: "{{ monitoring_status.results | rejectattr('stdout', 'eq', 'installed') | map(attribute='item') | list }}"

- name: Install the packages
  ansible.builtin.apt:
    name: "{{ monitoring_missing }}"
    install_recommends: false
    update_cache: true
  when: monitoring_missing | length > 0 and not ansible_check_mode

# In check mode, the module apt fails on a host that has no package lists or no python3-apt yet.
- name: Predict the installation
  ansible.builtin.debug:
    msg: Would install {{ monitoring_missing | join(', ') }}.
  when: monitoring_missing | length > 0 and ansible_check_mode
  changed_when: true

- name: Create the folder for the files about the cluster
  ansible.builtin.file:
    path: "{{ monitoring_folder }}"
    state: directory
    owner: root
    group: root
    mode: "0755"
