---
- name: Install the alert rules
  ansible.builtin.template:
    src: rules.yml.j2
    dest: "{{ monitoring_folder }}/rules.yml"
    owner: root
    group: root
    mode: "0644"
    validate: promtool check rules %s
  register: monitoring_rules

- name: List the members, and describe the job that scrapes them
  ansible.builtin.template:
    src: "{{ item }}.j2"
    dest: "{{ monitoring_folder }}/{{ item }}"
    owner: root
    group: root
    mode: "0644"
  loop: [members.yml, job.yml]
  register: monitoring_job

- name: Write prometheus.yml
  ansible.builtin.template:
    src: prometheus.yml.j2
    dest: "{{ monitoring_config_file }}"
    owner: root
    # Jobs of the operator may have passwords.
    group: prometheus
    mode: "0640"
    backup: true
    validate: promtool check config %s
  register: monitoring_config
  when: monitoring_author.stdout | default('') != 'foreign' or monitoring_foreign_config == 'replace'
