---
- name: Look for the certificate authority
  ansible.builtin.stat:
    path: "{{ ovn_authority_file }}"
    get_checksum: false
  register: ovn_authority_found

- name: Create the folder for certificates
  ansible.builtin.file:
    path: /etc/ovn
    state: directory
    mode: "0755"
  # Its package creates it only at the first start, so check mode could not tell whether that has happened.
  changed_when: false

- name: Issue certificates  # noqa: run-once[task]
  basalt.cluster.ovn_authority:
    path: "{{ ovn_authority_file }}"
    names: "{{ ansible_play_hosts | map('extract', hostvars, 'basalt_name') | list + [ovn_client_name] }}"
  delegate_to: "{{ ovn_issuer }}"
  run_once: true
  no_log: true
  register: ovn_keys

- name: Keep a copy of the authority on each database host
  ansible.builtin.copy:
    # Without the filter, Ansible would read the JSON, and write it in another form.
    content: "{{ ovn_keys.content | string }}"
    dest: "{{ ovn_authority_file }}"
    mode: "0600"
  when: inventory_hostname in ovn_centrals and inventory_hostname != ovn_issuer
  no_log: true

- name: Install the certificates
  ansible.builtin.copy:
    content: "{{ item.1 }}"
    dest: "{{ item.0 }}"
    mode: "0600"
  loop: "{{ ovn_tls_files | zip([ovn_keys.authority.certificate, ovn_own.certificate, ovn_own.key]) | list }}"
  no_log: true
  register: ovn_certificates
  vars:
    ovn_own: "{{ ovn_keys.issued[basalt_name] }}"
