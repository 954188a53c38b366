---
- name: Set up {{ backup_unit }}
  when: backup_time != ''
  block:
    - name: Write the units of {{ backup_unit }}
      ansible.builtin.template:
        src: unit.{{ item }}.j2
        dest: /etc/systemd/system/{{ backup_unit }}.{{ item }}
        mode: "0644"
      loop: [service, timer]
      register: backup_units_written

    - name: Run the timer {{ backup_unit }}
      basalt.cluster.service:
        name: "{{ backup_unit }}.timer"
        files: ["/etc/systemd/system/{{ backup_unit }}.*"]
        pending: "{{ backup_units_written is changed }}"

# The module systemd fails if there is no such unit.
- name: Take away {{ backup_unit }}  # noqa: command-instead-of-module
  ansible.builtin.shell:
    cmd: systemctl disable --now {{ backup_unit }}.timer && rm -f {{ backup_unit }}.service {{ backup_unit }}.timer
    chdir: /etc/systemd/system
    removes: "{{ backup_unit }}.timer"
  when: backup_time == ''
