#!/bin/bash
# Makes what test machines start from, unless it is there already: FOLDER/root, a minimal Debian with systemd, and
# FOLDER/mirror, a repository with all that they may install. They have no network.
#
#   root.sh FOLDER DEBS INSTALLED AVAILABLE      the last two are more packages, separated by commas
set -euo pipefail

debs=$(realpath "$2")
sources=$(realpath "$(dirname "$0")/../../src/vm/sources.sh")
script=$(cat "$0")
mkdir -p "$1"
cd "$1"
release=$(. /etc/os-release && echo "$VERSION_CODENAME")
needs=$(grep -E "^(Depends|Recommends):" "$debs/Packages" | sed "s/(= [^)]*)//")
key=$(echo "$release $3 $4 $needs $script" | sha256sum)
[ "$(cat key 2>/dev/null)" != "$key" ] || exit 0
rm -rf key root mirror
mkdir -p mirror/partial

"$sources" >sources
export DEBS=$debs AVAILABLE=${4//,/ } FOLDER=$PWD
apt='APT_CONFIG=$MMDEBSTRAP_APT_CONFIG apt-get -qq -o APT::Sandbox::User=root'
mmdebstrap --quiet --mode=root --variant=apt --dpkgopt=force-unsafe-io --include="systemd-sysv,dbus,iproute2,$3" \
    --customize-hook="$apt --simulate --install-recommends install \"\$DEBS\"/*.deb >\"\$FOLDER/recommended\"" \
    --customize-hook="$apt --download-only -o \"Dir::Cache::archives=\$FOLDER/mirror\" install \"\$DEBS\"/*.deb \$AVAILABLE" \
    "$release" root - <sources
(cd mirror && rm -rf partial lock && dpkg-scanpackages . >Packages 2>/dev/null)
rm -f sources root/etc/apt/sources.list.d/* root/etc/ssh/ssh_host_*
echo 'deb [trusted=yes] file:/srv/mirror ./' >root/etc/apt/sources.list
mkdir -p root/srv/{mirror,debs}
: >root/etc/machine-id
echo "$key" >key
