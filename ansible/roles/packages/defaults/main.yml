---
packages_names: []
packages_start: true
