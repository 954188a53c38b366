# shellcheck shell=bash disable=SC2016
# Containers under AppArmor, seccomp and cgroup v2, the default network, and the life of the packages.

# The slowest step runs on the other host meanwhile.
on h2 'basalt -q image import /job/debian.tar --alias debian; basalt -q launch debian web --target h2' &
launch=$!

step "the package has set the host up"
has "$(on h1 'basalt version --client')" '\+[0-9a-f]{7,}'
same "control groups" cgroup2fs "$(on h1 'stat --file-system --format=%T /sys/fs/cgroup')"
on h1 'grep "^[a-z]" /usr/lib/sysctl.d/50-basalt.conf | while read -r key _ value; do [ "$(sysctl -n $key)" = "$value" ]; done
    test -d /sys/module/vhost_vsock'

step "a container is confined and limited"
profile_of() { on "$1" "cat /proc/$(pid_of "$1" "$2")/attr/current"; }
on h1 'basalt -q launch busybox db --target h1 -c limits.memory=64MiB -c limits.processes=90'
same "the profile of its init" "lxc-basalt-unprivileged (enforce)" "$(profile_of h1 db)"
same "the profile of a command" "lxc-basalt-unprivileged (enforce)" "$(inside db 'cat /proc/self/attr/current')"
# The user namespace alone would allow this.
has "$(inside db 'echo 9 >/proc/sys/user/max_user_namespaces' 2>&1 || true)" 'Permission denied'
is_limited() { same "its limits" "67108864 90" "$(inside db 'cat /sys/fs/cgroup/memory.max /sys/fs/cgroup/pids.max' | xargs)"; }
inside db '! echo max >/sys/fs/cgroup/memory.max' 2>/dev/null
is_limited
has "$(inside db 'head -n 1 /proc/meminfo')" ' 65536 kB'
same "the limit of its swap" 67108864 "$(inside db 'cat /sys/fs/cgroup/memory.swap.max')"
same "warnings" "" "$(on h1 'exec 2>&1; basalt config set db limits.cpu=1; basalt config unset db limits.cpu')"
inside db 'busybox unshare -U true'

step "other containers have a profile of their own, and none has vsock"
on h1 'basalt -q launch busybox privileged --target h1 -c security.privileged=true -c "security.syscalls.deny=mknodat errno 38"
    basalt -q launch busybox nesting --target h1 -c security.nesting=true'
for name in privileged nesting; do has "$(profile_of h1 $name)" '^lxc-[0-9a-f-]{36}_.*\((enforce|mixed)\)'; done
has "$(inside privileged 'busybox mkfifo /dev/fifo 2>&1 || true')" 'Function not implemented'
for name in db privileged nesting; do
    on h1 "basalt -q file push /job/vsock $name/root/vsock --mode 0755"
    # EPERM from seccomp, and EACCES from AppArmor.
    same "the errors of vsock in $name" "1 13" "$(inside $name /root/vsock)"
done

step "devices are hot-plugged, and the device filter follows"
on h1 'basalt -q storage volume create default data --target h1; basalt -q storage volume attach default data db data /srv
    basalt -q config device add privileged spare unix-block source=/dev/vdc'
write_data db /srv/data
on h1 'basalt -q config device add nesting eth1 nic nictype=p2p
    nft list table inet basalt__direct | grep -q "$(basalt config get nesting volatile.eth1.host_name).*nd-router-advert drop"'
inside privileged 'head -c 1 /dev/vdc >/dev/null'
on h1 'basalt -q config device remove privileged spare'
on h1 "cd /proc/$(pid_of h1 privileged)/root/dev; cp -a /dev/vdc again"
has "$(inside privileged 'head -c 1 /dev/again 2>&1 || true')" 'Operation not permitted'
on h1 'basalt -q delete --force privileged nesting'

step "systemd boots under the shared profile, and can isolate its services"
wait $launch
same "the profile of systemd" "lxc-basalt-unprivileged (enforce)" "$(profile_of h2 web)"
eventually inside web 'systemctl is-system-running | grep -x "running\|degraded"'
same "failed services" "" "$(inside web 'systemctl --failed --no-legend --type=service')"
eventually is_online web
inside web 'echo served >/srv/index.html
    systemd-run --quiet -p User=nobody -p ProtectSystem=strict -p PrivateDevices=yes -p ProtectKernelTunables=yes busybox httpd -f -p 8080 -h /srv
    systemd-run --quiet --wait -p PrivateUsers=yes -p MemoryMax=32M true'
# The doctor warns exactly where the kernel breaks this.
warnings=0
inside web 'systemd-run --quiet --wait -p DynamicUser=yes -p PrivateNetwork=yes true' || warnings=1
eventually on h2 "found=\$(basalt doctor --target h2 | tee /dev/stderr); [ \$(grep -c 'locks on sockets' <<<\$found) = $warnings ]"

step "the default network spans the hosts"
guests_work() { is_online db && inside db 'busybox timeout 20 busybox wget -qO- http://web:8080 | grep -x served'; }
eventually guests_work

step "guests outlive an upgrade, a killed agent, and a reload of systemd"
guest=$(pid_of h1 db)
for trouble in 'dpkg --install /job/basaltd_*.deb' 'systemctl kill --kill-who=main --signal=KILL basaltd; sleep 2' 'systemctl daemon-reexec'; do
    on h1 "$trouble" >/dev/null
    eventually guests_work
    same "the guest's process after $trouble" "$guest" "$(pid_of h1 db)"
    is_limited
done

step "they shut down with their hosts, and come back"
inside db 'echo ::shutdown:/bin/touch /stopped >>/etc/inittab'
inside web 'systemd-run --quiet --remain-after-exit -p "ExecStop=touch /stopped" true'
on_both reboot_host
for name in db web; do
    eventually is_online $name
    inside $name 'test -e /stopped'
done
has_data db /srv/data
is_limited

step "a purge stops them, and keeps their data"
guest=$(pid_of h2 web)
has "$(on h2 'dpkg --purge basaltd 2>&1')" 'keeping /var/lib/basalt'
on h2 "test ! -e /proc/$guest -a -s /var/lib/basalt/disks/default.[ib]*"  # .img or .btrfs
