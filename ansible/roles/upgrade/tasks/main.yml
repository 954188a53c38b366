---
- name: Add the repositories
  ansible.builtin.import_role:
    name: basalt.cluster.host
    tasks_from: repositories

# The module apt would pass over a repository that does not answer.
- name: Update the lists of packages  # noqa: command-instead-of-module
  ansible.builtin.command: apt-get --error-on=any update
  changed_when: false
  check_mode: false

- name: Look for newer packages
  ansible.builtin.command: "{{ upgrade_command }} --simulate"
  register: upgrade_plan
  changed_when: false
  failed_when: upgrade_plan.rc != 0 and not upgrade_is_pretended
  check_mode: false

- name: Make sure that an installation by hand can be replaced
  basalt.cluster.manual_installation:
  check_mode: true
  changed_when: false

- name: Look at the agent
  ansible.builtin.import_tasks: agent.yml

- name: Look for an interrupted upgrade
  ansible.builtin.find:
    paths: "{{ upgrade_marks }}"
    patterns: [upgrade-begun, restore-due]
  register: upgrade_unfinished

- name: Upgrade the member
  ansible.builtin.include_tasks: upgrade.yml
  when: upgrade_has_packages or upgrade_agent_is_current.rc != 0 or upgrade_unfinished.matched > 0
