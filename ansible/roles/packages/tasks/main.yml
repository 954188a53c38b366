---
- name: Look for installed packages
  ansible.builtin.command:
    argv: "{{ ['dpkg-query', '--show', '--showformat=${db:Status-Status}:${Package} '] + packages_names | map('split', '=') | map('first') | list }}"
  register: packages_found
  changed_when: false
  failed_when: packages_found.rc > 1
  check_mode: false

- name: Install what is missing
  when: packages_missing | length > 0
  vars:
    packages_missing: >-
      {%- set missing = [] -%}
      {%- for name in packages_names if 'installed:' ~ name.split('=')[0] not in packages_found.stdout.split() -%}
      {{ missing.append(name) or '' }}
      {%- endfor -%}
      {{ missing | join(',') }}
  block:
    # After a power cut or a lost connection, apt refuses everything until this is done.
    - name: Finish an interrupted installation
      ansible.builtin.command: dpkg --force-confold --configure --pending
      environment:
        DEBIAN_FRONTEND: noninteractive
      register: packages_finished
      # It fails while another installation is running.
      until: "'lock' not in packages_finished.stderr"
      retries: 120
      delay: 5
      failed_when: false
      changed_when: packages_finished.stdout != ''
      when: not ansible_check_mode

    - name: Install {{ packages_names | join(', ') }}
      ansible.builtin.apt:
        name: "{{ packages_missing }}"
        install_recommends: false
        update_cache: "{{ not ansible_check_mode }}"
        policy_rc_d: "{{ omit if packages_start else 101 }}"
      register: packages_installed
      changed_when: true
      # In check mode, the repository that has them may be missing.
      failed_when: packages_installed is failed and not ansible_check_mode
