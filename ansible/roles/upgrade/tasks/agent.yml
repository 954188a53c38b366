---
- name: Look whether the agent is that of the package
  ansible.builtin.shell: test "/proc/$(systemctl show --property=MainPID --value basaltd)/exe" -ef /usr/bin/basaltd
  register: upgrade_agent_is_current
  changed_when: false
  failed_when: false
  check_mode: false
