# shellcheck shell=bash
needs vm
allow qemu-img qemu-nbd
basalt network create lan
# A boot sector that loops.
printf '\353\376' >web.raw
truncate -s 510 web.raw
printf '\125\252' >>web.raw
truncate -s 16M web.raw
qemu-img convert -O vmdk -o subformat=streamOptimized web.raw web.vmdk
cat >web.ovf <<END
<Envelope xmlns="http://schemas.dmtf.org/ovf/envelope/1" xmlns:ovf="http://schemas.dmtf.org/ovf/envelope/1"
    xmlns:rasd="http://schemas.dmtf.org/wbem/wscim/1/cim-schema/2/CIM_ResourceAllocationSettingData">
  <References><File ovf:id="file" ovf:href="web.vmdk"/></References>
  <DiskSection><Disk ovf:diskId="disk" ovf:capacity="16777216" ovf:fileRef="file"/></DiskSection>
  <VirtualSystem ovf:id="web"><Name>web</Name><VirtualHardwareSection>
    <Item><rasd:ResourceType>17</rasd:ResourceType><rasd:HostResource>ovf:/disk/disk</rasd:HostResource></Item>
    <Item><rasd:ResourceType>10</rasd:ResourceType><rasd:Connection>VM Network</rasd:Connection></Item>
  </VirtualHardwareSection></VirtualSystem>
</Envelope>
END
tar -cf web.ova web.ovf web.vmdk
page 'basalt import-vm web.ova'
basalt stop --force web

qemu-img create -q -f qcow2 vm-100-disk-0.qcow2 16M
printf '%s\n' 'name: mail' 'memory: 256' 'scsi0: local:100/vm-100-disk-0.qcow2,size=16M' \
    'net0: virtio=BC:24:11:00:00:01,bridge=vmbr0' >100.conf
page 'basalt import-vm 100.conf'
basalt delete mail
mkdir -p /etc/pve/qemu-server /dev/pve
sed 's,local:100/vm-100-disk-0.qcow2,local-lvm:vm-100-disk-0,' 100.conf > /etc/pve/qemu-server/100.conf
truncate -s 16M /dev/pve/vm-100-disk-0
page 'basalt import-vm /etc/pve'
