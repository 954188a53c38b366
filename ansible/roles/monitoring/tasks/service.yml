---
- name: Start Prometheus, now and at boot
  ansible.builtin.systemd:
    name: prometheus
    state: started
    enabled: true
  register: monitoring_service
  when: not (ansible_check_mode and 'prometheus' in monitoring_missing)

- name: Load what has changed
  # A Prometheus that check mode has only pretended to start cannot be asked.
  when: not (ansible_check_mode and (monitoring_service is skipped or monitoring_service is changed))
  block:
    - name: Ask when Prometheus has last loaded its configuration
      ansible.builtin.uri:
        url: "{{ monitoring_url }}/metrics"
        return_content: true
        use_proxy: false
      register: monitoring_before
      # The time is 0 while Prometheus reads its database after a start.
      until: monitoring_before.content | default('') | regex_findall(monitoring_load_time_pattern) | first | default(0) | float > 0
      retries: 150
      delay: 2
      check_mode: false

    - name: Find files that have changed since
      ansible.builtin.command:
        argv:
          - find
          - -H
          - "{{ monitoring_config_file }}"
          - "{{ monitoring_folder }}"
          - -newerct
          - "@{{ monitoring_before.content | regex_findall(monitoring_load_time_pattern) | first | float }}"
      register: monitoring_newer
      changed_when: false
      failed_when: monitoring_newer.rc != 0 and not ansible_check_mode
      check_mode: false

    - name: Reload Prometheus
      ansible.builtin.systemd:
        name: prometheus
        state: reloaded
      register: monitoring_reload
      # Check mode has left the files as they were.
      when: >-
        monitoring_newer.stdout != '' or ansible_check_mode and (monitoring_lasts.rc != 0
        or [monitoring_key, monitoring_authority, monitoring_rules, monitoring_job, monitoring_config] | select('changed') | list | length > 0)

    # The signal tells nothing of the result. If this fails, `journalctl -u prometheus` has the reason.
    - name: Wait until Prometheus has accepted the configuration
      ansible.builtin.uri:
        url: "{{ monitoring_url }}/metrics"
        return_content: true
        use_proxy: false
      register: monitoring_after
      until: >-
        monitoring_after.status == 200 and monitoring_after.content | regex_findall(monitoring_load_time_pattern)
        != monitoring_before.content | regex_findall(monitoring_load_time_pattern)
      retries: 30
      delay: 1
      when: monitoring_reload is not skipped and not ansible_check_mode
