---
upgrade_system: false
upgrade_evacuate: "{{ upgrade_system }}"
