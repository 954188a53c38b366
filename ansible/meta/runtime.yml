---
# That of Debian 12.
requires_ansible: ">=2.14.0"
