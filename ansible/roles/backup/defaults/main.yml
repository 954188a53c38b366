---
backup_state_folder: /var/backups/basalt
backup_state_time: daily
backup_targets: []
backup_verify_time: Sun 04:00
