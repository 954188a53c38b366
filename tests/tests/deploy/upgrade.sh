#!/bin/bash
# The playbook upgrade takes three members from the previous release, installed by hand, to the packages, and on to later ones.
# RELEASE is the folder with the programs of that release, and LATER one like DEBS with a higher version.
. "$(dirname "$0")/controller.sh"

step "the release runs a container on each member"
for name in m1 m2 m3; do
    create_host $name
    install "$RELEASE"/{basalt,basaltd} "$(root_of $name)/usr/local/bin"
    cat >"$(root_of $name)/etc/systemd/system/basaltd.service" <<END
[Service]
Type=notify
ExecStart=/usr/local/bin/basaltd --listen 10.99.0.${name#m}:8443
Restart=on-failure
KillMode=process
Delegate=yes
[Install]
WantedBy=multi-user.target
END
    on $name 'apt-get -qq update && apt-get -qqy --no-install-recommends install lxc dnsmasq-base netbase nftables rsync squashfs-tools busybox-static
        systemctl enable --now basaltd' >"$WORK/apt" 2>&1
done
on m1 'basalt -q init --auto --name m1 --address 10.99.0.1:8443 --storage-driver dir'
for name in m2 m3; do on $name "basalt -q cluster join $(on m1 "basalt -q cluster token $name") --address 10.99.0.${name#m}:8443"; done
on m1 'dpkg-deb --extract /srv/debs/basaltd_*.deb /tmp/deb; /tmp/deb/usr/bin/basalt-image /tmp/busybox.tar.gz
    basalt -q image import /tmp/busybox.tar.gz --alias busybox
    for number in 1 2 3; do basalt -q launch busybox c$number --target m$number; done'
processes() { for number in 1 2 3; do pid_of m1 c$number; done | xargs; }
guests=$(processes)
inventory "m1 m2 m3" "" "" <<<'member_virtual_machines: false'
has "$(refused site)" 'run the playbook upgrade first'

step "it stops at the first trouble"
on m2 'systemctl stop basaltd; sed -i "s|:8443|& --config /dev/null|" /etc/systemd/system/basaltd.service; systemctl daemon-reload'
has "$(refused upgrade)" 'm2 has been a member, but'
on m2 'systemctl start basaltd'
eventually all_online
has "$(refused upgrade)" 'move its settings to /etc/basalt/basaltd.toml'
on m1 'test ! -e /usr/local/bin/basaltd'
on m3 'test ! -e /usr/bin/basaltd'
on m2 'sed -i "s| --config /dev/null||" /etc/systemd/system/basaltd.service; systemctl daemon-reload; systemctl restart basaltd'
eventually all_online

step "it replaces the programs, and no guest stops"
predicted upgrade
for name in m1 m2 m3; do
    on $name "test /proc/\$(systemctl show --property=MainPID --value basaltd)/exe -ef /usr/bin/basaltd
        systemctl is-enabled --quiet basaltd; grep -q '^listen = \"10.99.0.${name#m}:8443\"' /etc/basalt/basaltd.toml
        basalt exec c${name#m} -- true"
done
same "processes of the guests" "$guests" "$(processes)"
settled upgrade

step "site takes over from there"
play site
same "processes of the guests" "$guests" "$(processes)"

step "a start, a move and a snapshot that an upgrade interrupts are finished or undone"
on m1 'basalt exec c1 -- sh -c "dd if=/dev/urandom of=/data bs=1M count=200 2>/dev/null; md5sum /data >/sum"; basalt -q create busybox s1 --target m1'
# The package stops the agent at the end of its installation. The commands begin just before.
on m1 'cat >/usr/sbin/policy-rc.d <<"END"
#!/bin/sh
[ "$*" != "basaltd.service restart" ] || { touch /tmp/go; sleep 0.3; }
END
    chmod +x /usr/sbin/policy-rc.d'
for command in 'start s1' 'snapshot create c1 during' 'move c1 --target m2'; do
    on m1 "rm -f /tmp/go; { until [ -e /tmp/go ]; do sleep 0.02; done; basalt -q $command || true; } &
        dpkg --install /srv/debs/basaltd_*.deb >/dev/null; test -e /tmp/go; wait"
    eventually on m1 '[ -z "$(basalt migration list -f csv)" ] && basalt exec c1 -- md5sum -c /sum'
done
on m1 'rm /usr/sbin/policy-rc.d; basalt exec s1 -- true || basalt -q start s1; basalt -q delete --force s1'
on m1 '! basalt snapshot list c1 -f csv | grep -q during ||
    { basalt -q copy c1/during copy; basalt -q start copy; basalt exec copy -- md5sum -c /sum; basalt -q delete --force copy; }' >/dev/null
same "copies of the disk" 1 "$(find "$WORK/$prefix"-*/root/var/lib/basalt -name data -size +100M -not -path '*snapshot*' | wc -l)"

step "with evacuation, the instances leave and come back"
places=$(on m1 'basalt list -f csv -c nsL')
predicted upgrade -e host_package_folder="$LATER" -e upgrade_evacuate=true
has "$(changes)" 'Evacuate the member.* \[m3\]'
eventually all_online
same instances "$places" "$(on m1 'basalt list -f csv -c nsL')"
same version "$(sed -n 's/^Version: //p' "$LATER/Packages" | uniq)" "$(on m3 'dpkg-query --show --showformat=\${Version} basaltd')"
