#!/bin/bash
# The playbook site is killed each time that a task has changed something, and run again. STRIDE=n lets it make n changes,
# and FIRST=n does so for the first run.
. "$(dirname "$0")/controller.sh"

for name in m1 m2 m3; do create_host $name; done
inventory "m1 m2 m3" "m1 m2 m3" m2 <<'END'
member_virtual_machines: false
member_storage_driver: dir
member_settings: {election_min_ms: 1500, election_max_ms: 2000, ovn: {datapath: netdev}}
END

allowed=${FIRST:-1}
while true; do
    : >"$WORK/out"
    # With job control, it has a process group of its own.
    set -m
    try site &
    set +m
    while kill -0 $! 2>/dev/null && [ "$(changes | sed 's/ [^ ]*$//' | uniq | wc -l)" -lt "$allowed" ]; do sleep 0.2; done
    # The other hosts are somewhere in the same task.
    kill -KILL -- -$! 2>/dev/null || break
    wait $! 2>/dev/null || true
    step "killed after $(grep '^TASK' "$WORK/out" | tail -1 | tr -d '*')"
    allowed=${STRIDE:-1}
done
wait $! || fail "$(tail -40 "$WORK/out")"

step "the cluster is complete"
whole m1
same "what the trial containers have left" "" "$(on m1 'basalt list -f csv; basalt image list -f csv')"
on m1 'basalt -q network create mesh --type ovn network=none'
has "$(on m2 'ovn-nbctl --no-leader-only ls-list')" .
settled site
