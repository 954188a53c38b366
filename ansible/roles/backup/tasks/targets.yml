---
# The loops are over numbers, so that no message shows a key.
- name: Read the present keys
  ansible.builtin.stat:
    path: /etc/basalt/backup/{{ backup_targets[item].name }}.key
  loop: "{{ range(backup_targets | length) | list }}"
  register: backup_keys_found

- name: Refuse keys that are wrong, or would replace others
  ansible.builtin.assert:
    that:
      - backup_key is match('[0-9a-f]{64}$')
      - not item.stat.exists or item.stat.checksum in [backup_key | hash('sha1'), (backup_key ~ backup_newline) | hash('sha1')]
    fail_msg: the key of {{ backup_targets[item.item].name }} must have 64 hexadecimal digits, and be the one in /etc/basalt/backup if that has one
    quiet: true
  loop: "{{ backup_keys_found.results }}"
  loop_control:
    label: "{{ backup_targets[item.item].name }}"
  vars:
    backup_key: "{{ backup_targets[item.item].key | default('') | trim | lower }}"
    backup_newline: "\n"

- name: Create the folder for keys
  ansible.builtin.file:
    path: /etc/basalt/backup
    state: directory
    mode: "0700"

- name: Install the keys
  ansible.builtin.copy:
    content: "{{ item.key | trim | lower }}\n"
    dest: /etc/basalt/backup/{{ item.name }}.key
    mode: "0600"
  loop: "{{ backup_targets }}"
  no_log: true

- name: Install the logins of S3 stores
  ansible.builtin.copy:
    content: "aws_access_key_id = {{ item.access_key }}\naws_secret_access_key = {{ item.secret_key }}\n"
    dest: /etc/basalt/backup/{{ item.name }}.s3
    mode: "0600"
  loop: "{{ backup_targets | selectattr('driver', 'eq', 's3') | list }}"
  no_log: true

- name: Create the targets
  basalt.cluster.backup_target:
    name: "{{ backup_targets[item].name }}"
    driver: "{{ backup_targets[item].driver }}"
    member: "{{ backup_targets[item].member | default(omit) }}"
    config: "{{ backup_targets[item].config | default({}) }}"
  loop: "{{ range(backup_targets | length) | list }}"
  when: inventory_hostname == basalt_first
