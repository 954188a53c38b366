---
- name: Look for earlier bonds and bridges
  ansible.builtin.find:
    paths: /etc/systemd/network
    patterns: 05-basalt-*
  register: host_link_files

- name: Configure bonds and bridges
  when: host_links | length > 0 or host_link_files.matched > 0
  vars:
    host_links: "{{ host_bonds + host_bridges }}"
    host_link_names: "{{ host_links | map(attribute='name') | list }}"
    host_ports: "{{ host_links | selectattr('interfaces', 'defined') | map(attribute='interfaces') | flatten }}"
    host_wanted_files: >-
      {{ host_link_names | map('regex_replace', '$', '.netdev') | list
         + (host_link_names + host_ports) | unique | map('regex_replace', '$', '.network') | list }}
  block:
    - name: Describe the interfaces
      ansible.builtin.template:
        src: link{{ item | splitext | last }}.j2
        dest: /etc/systemd/network/05-basalt-{{ item }}
        mode: "0644"
      loop: "{{ host_wanted_files }}"
      register: host_links_written

    - name: Forget interfaces that are no longer wanted
      ansible.builtin.file:
        path: "{{ item }}"
        state: absent
      loop: "{{ host_link_files.files | map(attribute='path') | list }}"
      when: item.split('05-basalt-', 1)[1] not in host_wanted_files
      register: host_links_deleted

    - name: Apply the interfaces
      basalt.cluster.service:
        name: systemd-networkd
        files: [/etc/systemd/network/05-basalt-*]
        # A restart would also set up the interfaces that have not changed.
        command: [networkctl, reload]
        pending: "{{ host_links_written is changed or host_links_deleted is changed }}"
