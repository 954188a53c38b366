---
backup_verify_aliases: {hourly: "@hourly", daily: "@daily", weekly: 0 0 * * Mon, monthly: "@monthly"}
backup_verify_pattern: '^(?:((?:(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun),)*(?:Mon|Tue|Wed|Thu|Fri|Sat|Sun)) )?([0-9]{1,2}):([0-9]{2})(?: UTC)?$'
backup_verify_fields: "{{ backup_verify_time | string | regex_findall(backup_verify_pattern) | flatten }}"
# backup_verify_time as a value of verify.schedule; empty if it has another form.
backup_verify_schedule: >-
  {{ [backup_verify_fields[2] | int, backup_verify_fields[1] | int, '*', '*', backup_verify_fields[0] or '*'] | join(' ')
  if backup_verify_fields else backup_verify_aliases.get(backup_verify_time, '') }}
