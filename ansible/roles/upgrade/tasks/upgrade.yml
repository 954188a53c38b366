---
- name: Look at the members
  basalt.cluster.member_info:
  register: upgrade_before

- name: Stop unless all are online
  ansible.builtin.fail:
    msg: "{{ basalt_name }} is not upgraded, as {{ upgrade_trouble }}"
  when: upgrade_trouble != ''
  vars:
    upgrade_offline: "{{ upgrade_before.members | default({}) | dict2items | selectattr('value.status', 'eq', 'Offline') | map(attribute='key') | list }}"
    upgrade_trouble: >-
      {{ 'its agent does not answer as a member' if upgrade_before.state != 'member'
         else 'it is cut off from the majority' if upgrade_before.stale
         else 'these members are offline: ' ~ upgrade_offline | join(', ') if upgrade_offline
         else '' }}

- name: Create the folder for notes
  ansible.builtin.file:
    path: "{{ upgrade_marks }}"
    state: directory
    mode: "0755"

- name: Note what is to be finished
  ansible.builtin.copy:
    content: ""
    dest: "{{ upgrade_marks }}/{{ item }}"
    mode: "0644"
  # A member that the operator has evacuated stays so.
  loop: "{{ ['upgrade-begun'] + (['restore-due'] if upgrade_evacuates else []) }}"

- name: Evacuate the member
  ansible.builtin.command: basalt --quiet --remote local cluster evacuate -- {{ basalt_name | quote }}
  args:
    creates: "{{ upgrade_never }}"
  when: upgrade_evacuates

- name: Install the packages
  ansible.builtin.shell: dpkg --force-confold --configure --pending; {{ upgrade_command }}
  args:
    creates: "{{ upgrade_never }}"
  environment:
    DEBIAN_FRONTEND: noninteractive
  when: upgrade_has_packages

- name: Make way for them
  basalt.cluster.manual_installation:

- name: Look again whether the agent is that of the package
  ansible.builtin.import_tasks: agent.yml

# The package restarts the agent, unless that was installed by hand, or the host's policy forbids it.
- name: Restart the agent
  ansible.builtin.systemd:
    name: basaltd
    state: restarted
    daemon_reload: true
  when: upgrade_agent_is_current.rc != 0

- name: Reboot
  ansible.builtin.reboot:
    reboot_timeout: 1800
  when: upgrade_system | bool

- name: Check that the member is back, and its guests run
  basalt.cluster.member_info:
  register: upgrade_after
  until: >-
    upgrade_after.state == 'member' and not upgrade_after.stale and upgrade_after.members[basalt_name].status != 'Offline'
    and (upgrade_evacuates or upgrade_before.running | difference(upgrade_after.running) | length == 0)
  retries: 60
  delay: 2

- name: Restore the member
  ansible.builtin.command: basalt --quiet --remote local cluster restore -- {{ basalt_name | quote }}
  args:
    creates: "{{ upgrade_never }}"
  when: upgrade_evacuates or upgrade_is_restore_due

- name: Note that the upgrade is complete
  ansible.builtin.file:
    path: "{{ upgrade_marks }}/{{ item }}"
    state: absent
  loop: [restore-due, upgrade-begun]
  changed_when: false
