#!/bin/bash
# The life of the packages on one machine: installation, shutdowns of the host, upgrades, removal and purge.
installed=procps available=busybox-static
. "$(dirname "$0")/machines.sh"

step "the packages recommend what a full member needs"
for package in ovn-host qemu-system-x86 zfsutils-linux; do has "$(cat "$CACHE/recommended")" "^Inst $package "; done

step "they install on a minimal Debian"
create m1
on m1 'apt-get -qq update && apt-get -qqy -o Dpkg::Use-Pty=0 --no-install-recommends install /srv/debs/*.deb busybox-static' >"$WORK/apt" 2>&1 ||
    fail "$(tail -20 "$WORK/apt")"
on m1 'systemctl is-active --quiet basaltd basalt-guests && systemd-analyze verify --man=no basaltd.service basalt-guests.service'
on m1 'test -f /usr/share/man/man1/basalt-cluster-evacuate.1.gz -a -f /usr/share/man/man8/basaltd.8.gz'
has "$(on m1 '. /usr/share/bash-completion/completions/basalt; complete -p basalt')" 'complete .* basalt$'
# Each line of the sample is a valid setting.
on m1 'sed -E "s/^#([a-z[])/\1/" /etc/basalt/basaltd.toml >/tmp/all.toml; touch /etc/basalt/authorities.pem
    basaltd --config /tmp/all.toml --check-config >/dev/null; rm /etc/basalt/authorities.pem'

step "a container runs"
begun=$SECONDS
on m1 'basalt -q init --auto; basalt-image /tmp/busybox.tar.gz; basalt -q image import /tmp/busybox.tar.gz --alias busybox
    basalt -q launch busybox db; basalt exec db -- true'
echo "from init to a running container: $((SECONDS - begun)) s"
eventually on m1 'basalt list -f csv -c 4 | grep -F .'
same "no_new_privs of a guest" 0 "$(on m1 "awk '/^NoNewPrivs/ { print \$2 }' /proc/$(pid_of m1 db)/status")"

step "the group basalt may use the socket, and others may not"
on m1 'useradd -m -G basalt alice; useradd -m bob'
same "list" db "$(on m1 'su alice -c "basalt list -f csv -c n"')"
has "$(on m1 'su bob -c "basalt list" 2>&1 || true')" 'member of the group'

step "an upgrade restarts the agent, and keeps guests and settings"
on m1 'echo "heartbeat_ms = 90" >>/etc/basalt/basaltd.toml'
guest=$(pid_of m1 db) agent=$(on m1 'systemctl show --property=MainPID --value basaltd')
on m1 'dpkg --install /srv/debs/basaltd_*.deb' >/dev/null
[ "$agent" != "$(on m1 'systemctl show --property=MainPID --value basaltd')" ] || fail "the agent was not restarted"
eventually on m1 'basalt exec db -- true'
same "the guest's process" "$guest" "$(pid_of m1 db)"
on m1 'grep -qx "heartbeat_ms = 90" /etc/basalt/basaltd.toml'

# Each guest notes when it is told to shut down. The one that has to be first is the slower one.
on m1 'basalt -q launch busybox web -c boot.stop.priority=5; mkdir -m 777 /srv/log
    for name in db web; do
        basalt -q config device add $name log disk source=/srv/log path=/log
        [ $name = db ] || pause="sleep 1;"
        basalt exec $name -- sh -c "echo \"::shutdown:/bin/sh -c \\\"${pause:-} umask 0; echo $name >>/log/stopped\\\"\" >>/etc/inittab; kill -HUP 1"
    done'
stopped_in_order() {
    same "order of shutdown" "web db" "$(xargs <"$(root_of m1)/srv/log/stopped")"
    rm "$(root_of m1)/srv/log/stopped"
}

for before in true 'systemctl stop basaltd'; do
    step "guests shut down in order with their host, and come back; before that: $before"
    on m1 "$before"
    shut_down m1
    stopped_in_order
    boot m1
    eventually on m1 'basalt exec db -- true && basalt exec web -- true'
done

step "a removal shuts the guests down, and keeps everything"
on m1 'apt-get -qqy remove basaltd' >/dev/null
stopped_in_order
eventually on m1 '! pgrep -af "/var/lib/basal[t]"'
on m1 'test -f /etc/basalt/basaltd.toml; dpkg --install /srv/debs/basaltd_*.deb' >/dev/null
eventually on m1 'basalt start db'

step "a purge deletes the settings, but no disks and no keys"
on m1 'basalt -q backup key /etc/basalt/backup/nas.key'
has "$(on m1 'apt-get -qqy purge basaltd basalt')" 'keeping /var/lib/basalt'
on m1 'test ! -e /etc/basalt/basaltd.toml -a ! -e /usr/bin/basalt -a -f /etc/basalt/backup/nas.key
    test -z "$(find /etc/systemd -name "basalt*")"; find /var/lib/basalt -name inittab | grep -q .'
