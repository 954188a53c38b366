#!/bin/bash
# Prints apt's sources for a release of Debian, by default that of this host. They use this host's mirrors, and include
# contrib, which has ZFS.
set -euo pipefail
own=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)
# shellcheck disable=SC2016 # fields of apt
apt-get indextargets --format '$(SITE) $(RELEASE)' 'Created-By: Packages' | sort -u |
    sed -nE "s#(.*) $own(-updates|-security)?\$#deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] \1 ${1:-$own}\2 main contrib#p" |
    grep . || { echo "apt knows no mirror of Debian: run apt-get update" >&2; exit 1; }
