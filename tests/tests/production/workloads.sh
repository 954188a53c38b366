# shellcheck shell=bash
# What guests do in the scripts beside it, and the checks of their data.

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
while sleep 5; do for file in ${*:2}; do echo \$((\$(wc -l <\$file) + 1)) >>\$file; busybox sync \$file; done; done
END
        touch ${*:2}; echo '::respawn:/bin/sh /root/records' >>/etc/inittab; kill -HUP 1"
}

# records INSTANCE FILE: prints their number, and fails if one is missing.
records() { inside "$1" "busybox awk 'NR != \$1 { gap = 1 } END { print NR; exit gap || !NR }' $2"; }
