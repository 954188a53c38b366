#!/usr/bin/env bash
# Checks the collection with one of Ansible's tools, in a copy: they need it below ansible_collections, and write there.
#
#   lint.sh ansible-lint | ansible-test
set -euo pipefail

scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
copy=$scratch/ansible_collections/basalt/cluster
mkdir -p "${copy%/*}"
cp -r "$(dirname "$0")/.." "$copy"
cd "$copy"
export ANSIBLE_COLLECTIONS_PATH=$scratch ANSIBLE_NOCOLOR=1 NO_COLOR=1 LC_ALL=C.UTF-8
# Those of libraries would count as findings.
export PYTHONWARNINGS=ignore

case $1 in
    ansible-lint) ansible-lint --offline --strict --profile production ;;
    ansible-test)
        # Ansible's own modules must be under the GPL. These have the licence of Basalt.
        mkdir -p tests/sanity
        version=$(python3 -c 'from ansible.release import __version__; print(__version__.rsplit(".", 1)[0])')
        printf '%s validate-modules:missing-gplv3-license\n' plugins/{inventory,lookup,modules}/*.py >"tests/sanity/ignore-$version.txt"
        # It would download pip from a server of Ansible. Python's own copy works wherever a package index is reachable.
        mkdir -p "$scratch/.ansible/test/cache"
        echo 'import ensurepip; ensurepip.bootstrap()' >"$scratch/.ansible/test/cache/get_pip_24_2.py"
        ln -s ~/.config ~/.cache "$scratch"
        HOME=$scratch ansible-test sanity --python "$(python3 -c 'import sys; print("%d.%d" % sys.version_info[:2])')"
        ;;
esac </dev/null 2>&1 | cat
