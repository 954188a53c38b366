---
- name: Look whether a container is to be tried
  ansible.builtin.stat:
    path: "{{ member_trial_mark }}"
  register: member_trial_due

# One at a time, as they would share their image.
- name: Run a container, and delete it
  ansible.builtin.script:
    cmd: trial.sh {{ basalt_name | quote }} {{ member_trial_mark }}
    # It does not exist. With this option, check mode reports a change instead of skipping the task.
    creates: "{{ member_trial_mark }}/never"
  when: member_trial_due.stat.exists or member_trial_noted is changed
  throttle: 1
