# Gives a copy of a running system its own identity. Arguments: host name, machine ID, random text. It can be repeated.
name=$1 id=$2 failed=0
# For kernels before 5.18, which ignore the generation ID.
echo "$3" >/dev/urandom

# Until systemd can write to /etc, the second is a read-only mount of the first.
for file in /run/machine-id /etc/machine-id /var/lib/dbus/machine-id; do
    [ ! -f $file ] || [ "$(cat $file)" = "$id" ] || echo "$id" >$file || failed=1
done
# If the agent restarted, it would apply these templates of the source again, including its host name.
rm -rf /run/incus_agent/files /run/lxd_agent/files
read -r old </proc/sys/kernel/hostname
[ ! -f /etc/hosts ] || sed -i "s/^\(127\.0\.1\.1[[:space:]]*\)$old\$/\1$name/" /etc/hosts
[ ! -f /etc/hostname ] || echo "$name" >/etc/hostname || failed=1
echo "$name" >/proc/sys/kernel/hostname || failed=1
# They have read the machine ID, and the first derives its ID for DHCP from that.
[ ! -d /run/systemd/system ] || systemctl try-restart systemd-networkd systemd-journald

# A driver reads the address of its card when it starts. The system then treats the card like one that was plugged in.
driver=/sys/bus/virtio/drivers/virtio_net
for card in /sys/bus/virtio/devices/*; do
    read -r kind <"$card/device"
    [ "$kind" = 0x0001 ] || continue
    [ ! -e "$card/driver" ] || echo "${card##*/}" >$driver/unbind
    echo "${card##*/}" >$driver/bind || failed=1
done
# Unlike other programs for networks, this one does not notice that.
[ ! -f /etc/network/interfaces ] || { ifdown -a -f; ifup -a; } >/dev/null 2>&1
exit $failed
