# shellcheck shell=bash disable=SC2016
# A microVM on KVM and zvols: boot, fork and live migration.

step "a microVM boots from a zvol"
on h1 "basalt -q image import /job/tiny.tar --alias tiny
    basalt -q create tiny m1 $SMALL_VM -c vm.engine=micro --target h1; basalt -q start m1"
files=$(on h1 "ls -l /proc/$(pid_of h1 m1)/{exe,fd}")
for file in basalt-vmm kvm-vcpu /dev/zd; do has "$files" $file; done
interval=10 eventually is_online m1
write_data m1 /root/data

step "a fork has its memory, and its own identity"
inside m1 'echo warm >/run/note'
on h1 'basalt -q snapshot create m1 warm --stateful; basalt -q copy m1/warm f1 --target h1; basalt -q start f1'
eventually is_online f1
same "the fork" "warm f1 $(on h1 'basalt config get f1 volatile.eth0.hwaddr')" \
    "$(inside f1 'cat /run/note; hostname; cat /sys/class/net/enp5s0/address' | xargs)"
has_data f1 /root/data
on h1 'basalt -q delete --force f1; basalt -q snapshot delete m1 warm'

step "it migrates live while it writes"
write_records m1 /root/log
eventually records m1 /root/log
migrates_live m1 h2

step "it boots there, and its discards reach a zvol"
on h2 'basalt -q stop m1 --timeout 300; basalt -q storage volume create default data --type block size=16MiB --target h2
    basalt -q storage volume attach default data m1; basalt -q start m1'
interval=10 eventually is_online m1
has_data m1 /root/data
trims m1 h2
