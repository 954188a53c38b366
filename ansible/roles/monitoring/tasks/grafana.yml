---
- name: Create the folder of the dashboard
  ansible.builtin.file:
    path: "{{ monitoring_dashboard_folder }}"
    state: directory
    owner: root
    group: root
    mode: "0755"

- name: Install the dashboard
  ansible.builtin.copy:
    src: dashboard.json
    dest: "{{ monitoring_dashboard_folder }}/basalt.json"
    owner: root
    group: root
    mode: "0644"

- name: Look for Grafana
  ansible.builtin.stat:
    path: /etc/grafana
  register: monitoring_grafana

- name: Provision Grafana
  when: monitoring_grafana.stat.exists
  block:
    - name: Create its folders for provisioning
      ansible.builtin.file:
        path: /etc/grafana/provisioning/{{ item }}
        state: directory
        # Adds to the mode that Grafana's package has chosen.
        mode: a+rx
      loop: [datasources, dashboards]

    - name: Tell it of Prometheus and of the dashboard
      ansible.builtin.template:
        src: grafana-{{ item }}.yml.j2
        dest: /etc/grafana/provisioning/{{ item }}/basalt.yml
        owner: root
        group: root
        mode: "0644"
      loop: [datasources, dashboards]
      register: monitoring_provisioning

    # Grafana notices a new version of the dashboard by itself, but reads these two files only when it starts.
    - name: See whether Grafana has run since before they changed
      ansible.builtin.shell:
        cmd: |
          state=$(systemctl show --value --property=ActiveState grafana-server)
          [ "$state" = active ] || exit 0
          echo running
          started=$(systemctl show --value --property=ExecMainStartTimestamp --timestamp=us+utc grafana-server)
          find /etc/grafana/provisioning -name basalt.yml -newerct "$started" -printf 'stale\n'
      register: monitoring_grafana_state
      changed_when: false
      failed_when: monitoring_grafana_state.rc != 0 and not ansible_check_mode
      check_mode: false

    - name: Restart Grafana
      ansible.builtin.systemd:
        name: grafana-server
        state: restarted
      when:
        - "'running' in monitoring_grafana_state.stdout_lines"
        - "'stale' in monitoring_grafana_state.stdout_lines or monitoring_provisioning is changed"
