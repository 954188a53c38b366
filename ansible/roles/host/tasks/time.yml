---
- name: Look for a service that sets the clock
  ansible.builtin.command: dpkg-query --show --showformat='${db:Status-Status}\n' chrony ntpsec openntpd
  register: host_clock_services
  changed_when: false
  failed_when: host_clock_services.rc > 1
  check_mode: false

- name: Use systemd-timesyncd
  when: "'installed' not in host_clock_services.stdout_lines"
  block:
    - name: Install systemd-timesyncd
      ansible.builtin.import_role:
        name: basalt.cluster.packages
      vars:
        packages_start: true
        packages_names: [systemd-timesyncd]

    - name: Create the folder of its settings
      ansible.builtin.file:
        path: /etc/systemd/timesyncd.conf.d
        state: directory
        mode: "0755"
      when: host_ntp_servers | length > 0

    - name: Name the time servers
      ansible.builtin.copy:
        content: "# Written by Ansible.\n[Time]\nNTP={{ host_ntp_servers | join(' ') }}\n"
        dest: /etc/systemd/timesyncd.conf.d/basalt.conf
        mode: "0644"
      when: host_ntp_servers | length > 0
      register: host_time_servers

    - name: Run systemd-timesyncd
      basalt.cluster.service:
        name: systemd-timesyncd
        files: [/etc/systemd/timesyncd.conf.d/basalt.conf]
        pending: "{{ host_time_servers is changed }}"
