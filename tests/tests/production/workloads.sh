# shellcheck shell=bash disable=SC2016,SC2034
# What guests do in the scripts beside it, and the checks of their data.

SMALL_VM='--vm -c limits.memory=192MiB -c migration.stateful=true -c security.agent.metrics=false -d root,size=300MiB'

# inside INSTANCE SCRIPT: through h1, or the host in `via`.
inside() { on "${via:-h1}" "basalt exec $1 -- sh -ec ${2@Q}"; }

boot_id() { inside "$1" 'cat /proc/sys/kernel/random/boot_id'; }

# runs_on INSTANCE HOST
runs_on() { [ "$(on h1 "basalt list '^$1\$' -f csv -c sL")" = "RUNNING,$2" ]; }

# Through NAT.
is_online() { inside "$1" 'busybox ping -c 1 -W 10 10.99.0.254'; }

# write_data INSTANCE FILE: random content, with its checksum beside it.
write_data() { inside "$1" "head -c 1048576 /dev/urandom >$2; busybox md5sum $2 >$2.md5; sync"; }
has_data() { inside "$1" "busybox md5sum -cs $2.md5" || fail "$2 of $1 has changed"; }

# write_records INSTANCE FILE...: from now on, and after each start, appends the next number to each file in turn.
write_records() {
    inside "$1" "cat >/root/records <<'END'
while sleep 2; do for file in ${*:2}; do echo \$((\$(wc -l <\$file) + 1)) >>\$file; busybox sync \$file; done; done
END
        touch ${*:2}; echo '::respawn:/bin/sh /root/records' >>/etc/inittab; kill -HUP 1"
}

# records INSTANCE FILE: prints their number, and fails if one is missing.
records() { inside "$1" "busybox awk 'NR != \$1 { gap = 1 } END { print NR; exit gap || !NR }' $2"; }

# migrates_live VM HOST: it has /root/data and writes to /root/log, and both come from its disk afterwards.
migrates_live() {
    local boot before after
    boot=$(boot_id "$1")
    before=$(records "$1" /root/log)
    on h1 "basalt -q move $1 --target $2"
    runs_on "$1" "$2"
    eventually is_online "$1"
    same "the boot of $1" "$boot" "$(boot_id "$1")"
    inside "$1" 'sync; echo 3 >/proc/sys/vm/drop_caches'
    has_data "$1" /root/data
    after=$(records "$1" /root/log)
    [ "$after" -gt "$before" ] || fail "$1 had $before records, and has $after"
}

# trims VM HOST: what the guest discards on its second disk, which has 16 MiB, is freed in that zvol.
trims() {
    local used='zpool sync; zfs list -Hp -t volume -o volsize,referenced | awk "\$1 == 2^24 { print int(\$2 / 2^20) }"'
    inside "$1" 'cat /root/data /root/data >$(ls /dev/?db); sync'
    same "MiB in the zvol" 2 "$(on "$2" "$used")"
    inside "$1" 'busybox blkdiscard /dev/?db'
    same "MiB in the zvol after a discard" 0 "$(on "$2" "$used")"
}
