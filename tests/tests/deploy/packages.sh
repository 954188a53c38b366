#!/bin/bash
# The life of the packages on one machine: installation, shutdowns of the host, upgrades, removal and purge.
# FAULTS=1 adds a broken configuration, a missing pool and a lost state.
installed=curl,procps available=busybox-static
. "$(dirname "$0")/machines.sh"

step "the packages recommend what a full member needs"
for package in ovn-host qemu-system-x86 zfsutils-linux; do has "$(cat "$CACHE/recommended")" "^Inst $package "; done

step "they install on a minimal Debian"
create m1
on m1 'apt-get -qq update && apt-get -qqy -o Dpkg::Use-Pty=0 --no-install-recommends install /srv/debs/*.deb busybox-static' >"$WORK/apt" 2>&1 ||
    fail "$(tail -20 "$WORK/apt")"
on m1 'systemctl is-active --quiet basaltd basalt-guests && systemd-analyze verify --man=no basaltd.service basalt-guests.service'
on m1 'test -f /usr/share/man/man1/basalt-cluster-evacuate.1.gz -a -f /usr/share/man/man8/basaltd.8.gz'
on m1 'test -f /lib/udev/rules.d/60-basaltd.rules'
has "$(on m1 '. /usr/share/bash-completion/completions/basalt; complete -p basalt')" 'complete .* basalt$'
version=$(on m1 'basaltd --version' | cut -d' ' -f2)
for package in basalt basaltd basalt-web; do
    has "$(on m1 "zgrep '^## ' /usr/share/doc/$package/NEWS.gz")" "^## $version\$"
    on m1 "dpkg --compare-versions \$(dpkg-query --show --showformat='\${Version}' $package) ge $version"
done
# No link between the pages is dead.
for page in $(find "$(root_of m1)/usr/share/doc/basalt" -name '*.md'); do
    for link in $(grep -oP '\]\(\K(?!https?:)[^)#]+' "$page"); do [ -e "${page%/*}/$link" ] || fail "$page links to $link"; done
done
# Each line of the sample is a valid setting.
on m1 'sed -E "s/^#([a-z[])/\1/" /etc/basalt/basaltd.toml >/tmp/all.toml; touch /etc/basalt/authorities.pem
    basaltd --config /tmp/all.toml --check-config >/dev/null; rm /etc/basalt/authorities.pem'

# In a container, LXC's own service waits for its bridge for 30 s at each boot.
on m1 'systemctl --quiet mask lxc.service'

step "a container runs"
begun=$SECONDS
on m1 'basalt -q init --auto; basalt-image /tmp/busybox.tar.gz; basalt -q image import /tmp/busybox.tar.gz --alias busybox
    basalt -q launch busybox db; basalt exec db -- true'
echo "from init to a running container: $((SECONDS - begun)) s"
eventually on m1 'basalt list -f csv -c 4 | grep -F .'
same "no_new_privs of a guest" 0 "$(on m1 "awk '/^NoNewPrivs/ { print \$2 }' /proc/$(pid_of m1 db)/status")"

step "the agent serves the console of the package"
on m1 'curl --silent --fail --insecure https://127.0.0.1:8443/ui/instances | cmp - /usr/share/basalt/web/index.html
    curl --silent --fail --insecure https://127.0.0.1:8443/ui/manual/ | cmp - /usr/share/basalt/web/manual/index.html
    test -s /usr/share/doc/basalt-web/licenses.txt'

step "a container has its own seccomp profile besides the filter of the unit"
on m1 'basalt -q launch busybox confined -c security.privileged=true -c "security.syscalls.deny=mknodat errno 38"'
has "$(on m1 'basalt exec confined -- busybox mkfifo /dev/fifo 2>&1 || true')" 'Function not implemented'
filters_of() { on m1 "awk '/^Seccomp_filters/ { print \$2 }' /proc/$1/status"; }
agent=$(on m1 'systemctl show --property=MainPID --value basaltd')
for name in db confined; do
    [ "$(filters_of "$(pid_of m1 $name)")" -gt "$(filters_of "$agent")" ] || fail "the init of $name has no profile"
done
on m1 'basalt -q delete --force confined'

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

step "a switch for OVN that does not run holds up no guest of a bridge"
on m1 'printf "[ovn]\nencap_address = \"10.99.0.1\"\n" >>/etc/basalt/basaltd.toml; systemctl restart basaltd'
eventually on m1 'basalt exec db -- true'
told=$(on m1 'basalt profile set default limits.processes=500 2>&1')
[[ $told != *"not yet applied"* ]] || fail "the agent has waited for the switch"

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

shutdown_after() {
    step "guests shut down in order with their host, and come back; before that: $1"
    on m1 "$1"
    shut_down m1
    stopped_in_order
    sed -i /^lisen/d "$(root_of m1)/etc/basalt/basaltd.toml"
    boot m1
    eventually on m1 'basalt exec db -- true && basalt exec web -- true'
}
shutdown_after true

if [ -n "${FAULTS:-}" ]; then
    shutdown_after 'echo "lisen = 1" >>/etc/basalt/basaltd.toml; systemctl stop basaltd'

    step "a guest whose pool is missing after a boot is shown as stopped, and starts when that is back"
    on m1 'mkdir /srv/pool; basalt -q storage create late dir source=/srv/pool; basalt -q launch busybox late --storage late; sync'
    cut_power m1
    mv "$(root_of m1)"/srv/{pool,away}
    boot m1
    eventually on m1 'basalt list -f csv -c ns | grep -x late,STOPPED'
    on m1 'mv /srv/{away,pool}; systemctl restart basaltd'
    eventually on m1 'basalt exec late -- true && basalt exec db -- true && basalt exec web -- true'

    step "guests keep their network while the state is restored from a backup"
    has_network() { on m1 'basalt exec db -- sh -c "ping -c 1 -W 1 10.99.0.1"'; }
    eventually has_network
    guest=$(pid_of m1 db)
    on m1 'basaltd --save-state /root/state; systemctl stop basaltd; rm -r /var/lib/basalt/{raft,identity}
        basaltd --restore-state /root/state; systemctl start basaltd' >/dev/null
    # The refusal follows the agent's first pass over the networks, in which unknown interfaces could be taken for leftovers.
    eventually on m1 '{ ! basalt -q network set basaltbr0 dns.domain=restored; } 2>&1 | grep "that the cluster does not know"'
    eventually on m1 'basalt -q recover --yes; basalt exec db -- true'
    # Its answer waits for a complete pass.
    eventually on m1 'basalt -q network set basaltbr0 dns.domain=recovered'
    eventually has_network
    same "the guest's process" "$guest" "$(pid_of m1 db)"
fi

step "a removal shuts the guests down, whatever the policy of the host, and keeps everything"
on m1 'printf "#!/bin/sh\nexit 101\n" >/usr/sbin/policy-rc.d; chmod +x /usr/sbin/policy-rc.d
    apt-get -qqy remove basaltd; rm /usr/sbin/policy-rc.d' >/dev/null
stopped_in_order
eventually on m1 '! pgrep -af "/var/lib/basal[t]"'
on m1 'test -f /etc/basalt/basaltd.toml; dpkg --install /srv/debs/basaltd_*.deb' >/dev/null
eventually on m1 'basalt start db'

step "a purge deletes the settings, but no disks and no keys"
on m1 'basalt -q backup key /etc/basalt/backup/nas.key'
has "$(on m1 'apt-get -qqy purge basaltd basalt')" 'keeping /var/lib/basalt'
on m1 'test ! -e /etc/basalt/basaltd.toml -a ! -e /usr/bin/basalt -a -f /etc/basalt/backup/nas.key
    test -z "$(find /etc/systemd -name "basalt*")"; find /var/lib/basalt -name inittab | grep -q .'
