#!/usr/bin/env bash
# Runs a small container on a member with the default profile, deletes it, and then deletes the file MARK.
#
#   trial.sh MEMBER MARK
set -eu
# Ansible runs it on a terminal, where the client would draw progress bars.
exec </dev/null 2> >(cat >&2)
name=ansible-trial
export BASALT_REMOTE=local BASALT_PROJECT=default
scratch=$(mktemp -d)

# Either may be missing.
clean() {
    basalt --quiet delete --force $name 2>/dev/null || true
    basalt --quiet image delete $name 2>/dev/null || true
}
trap 'clean; rm -r "$scratch"' EXIT

# An interrupted run may have left them.
clean
basalt-image "$scratch/busybox.tar.gz"
# The operator may have imported the same image. An empty part at its end makes this one ours to delete.
gzip </dev/null >>"$scratch/busybox.tar.gz"
basalt --quiet image import "$scratch/busybox.tar.gz" --alias $name
basalt --quiet launch $name $name --target "$1"
basalt exec $name -- true
rm "$2"
