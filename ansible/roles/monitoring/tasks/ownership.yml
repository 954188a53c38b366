---
- name: Look at prometheus.yml
  ansible.builtin.stat:
    path: "{{ monitoring_config_file }}"
    follow: true
  register: monitoring_present

- name: Compare it with Debian's and with the role's
  ansible.builtin.shell:
    cmd: |
      file={{ monitoring_config_file | quote }}
      sum=$(md5sum <"$file")
      case $(dpkg-query --show --showformat='${Conffiles}' prometheus) in *"$file ${sum%% *}"*) echo debian; exit ;; esac
      if [ "$(head -n 1 "$file")" = {{ monitoring_mark | quote }} ]; then echo role; else echo foreign; fi
  register: monitoring_author
  when: monitoring_present.stat.exists
  changed_when: false
  check_mode: false

- name: Refuse to overwrite somebody else's prometheus.yml
  ansible.builtin.fail:
    msg: >-
      {{ monitoring_config_file }} is neither Debian's nor this role's. Set monitoring_foreign_config to "keep" and add the job to it
      yourself, or to "replace", which leaves a copy beside it.
  when:
    - monitoring_author.stdout | default('') == 'foreign'
    - monitoring_foreign_config == 'refuse'
