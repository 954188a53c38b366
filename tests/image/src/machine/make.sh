#!/bin/bash
# make.sh ROOT CACHE IMAGE: packs the folder ROOT, Debian's kernel and what loads it into the disk IMAGE (qcow2).
#
#   disk  GPT | EFI partition: shim -> GRUB -> kernel, initrd | root: ROOT and the modules of the kernel
#         boot code for a BIOS -> SYSLINUX ----^
#
# Shim, GRUB and kernel are as Debian signed them, so the disk starts with secure boot on. No mount and no loop device
# is needed. CACHE keeps the packages for the next time.
set -euo pipefail
root=$1 cache=$2 image=$3
guest=$(dirname "$0")
work=$(mktemp -d "$image.XXXXXX")
trap 'rm -rf "$work"' EXIT

# The generic kernel: the one for clouds has no 9p, by which the agent comes.
if [ ! -e "$cache/complete" ]; then
    [ -n "$(apt-cache search --names-only '^shim-signed$')" ] || apt-get -q update
    kernel=$(apt-cache depends linux-image-amd64 | sed -n 's/.*Depends: \(linux-image-.*\)/\1/p' | head -1)
    (cd "$cache" && apt-get -q -o APT::Sandbox::User=root download "$kernel" shim-signed grub-efi-amd64-signed)
    touch "$cache/complete"
fi
debian=$work/debian
for package in "$cache"/*.deb; do dpkg-deb -x "$package" "$debian"; done
version=$(ls "$debian/lib/modules")
depmod -b "$debian" "$version"

# modules NAME...: files of these modules and of those that they need, in the order of loading.
modules() {
    local name
    for name in "$@"; do modprobe -d "$debian" -S "$version" --show-depends "$name"; done |
        awk '$1 == "insmod" && !seen[$2]++ { print $2 }'
}

for applet in $("$root/bin/busybox" --list); do [ -e "$root/bin/$applet" ] || ln -s busybox "$root/bin/$applet"; done
ln -s ../bin/busybox "$root/sbin/modprobe" # the kernel's own calls

# What the root disk may hang on.
boot="virtio_pci virtio_scsi virtio_blk nvme ahci sd_mod ext4"
rest="virtio_net e1000 e1000e virtio_console virtio_balloon virtio_rng virtio_mem vmw_vsock_virtio_transport 9p 9pnet_virtio virtiofs
    button evdev efivarfs sr_mod isofs vfat nls_ascii nls_cp437 xhci_pci usb_storage uas usbhid tpm_crb"
modules $boot $rest | while read -r file; do install -D -m 644 "$file" "$root/${file#"$debian/"}"; done
cp "$debian/lib/modules/$version"/modules.{builtin,order} "$root/lib/modules/$version/"
depmod -b "$root" "$version"

initrd=$work/initrd
mkdir -p "$initrd"/{bin,dev,modules,proc,root,sys}
cp "$root/bin/busybox" "$initrd/bin/"
install -m 755 "$guest/initrd" "$initrd/init"
modules $boot | while read -r file; do
    cp "$file" "$initrd/modules/"
    basename "$file"
done >"$initrd/modules/order"
(cd "$initrd" && find . | cpio --quiet -o -H newc | gzip -9) >"$work/initrd.img"

# Sizes in MiB. The root file system has room for what tests write; of what is empty, the image holds nothing.
esp=32 size=256
truncate -s ${esp}M "$work/esp"
mkfs.vfat -n ESP "$work/esp" >"$work/log"
sed -n 's|^linux \(.*\)|DEFAULT \1 initrd=/initrd.img|p' "$guest/grub.cfg" >"$work/syslinux.cfg"
syslinux --install "$work/esp"
mmd -i "$work/esp" ::EFI ::EFI/BOOT ::EFI/debian
while read -r from to; do mcopy -i "$work/esp" "$from" "::$to"; done <<END
$debian/usr/lib/shim/shimx64.efi.signed EFI/BOOT/BOOTX64.EFI
$debian/usr/lib/grub/x86_64-efi-signed/grubx64.efi.signed EFI/BOOT/grubx64.efi
$guest/grub.cfg EFI/debian/grub.cfg
$work/syslinux.cfg syslinux.cfg
$debian/boot/vmlinuz-$version vmlinuz
$work/initrd.img initrd.img
END
truncate -s ${size}M "$work/root"
mkfs.ext4 -q -L root -m 0 -E assume_storage_prezeroed=1 -d "$root" "$work/root"
truncate -s $((1 + esp + size + 1))M "$work/disk"
sfdisk -q "$work/disk" <<END
label: gpt
start=1MiB, size=${esp}MiB, type=U, attrs=LegacyBIOSBootable
start=$((1 + esp))MiB, size=${size}MiB, type=L
END
dd if=/usr/lib/syslinux/mbr/gptmbr.bin of="$work/disk" conv=notrunc status=none
dd if="$work/esp" of="$work/disk" bs=1M seek=1 conv=notrunc,sparse status=none
dd if="$work/root" of="$work/disk" bs=1M seek=$((1 + esp)) conv=notrunc,sparse status=none
qemu-img convert -c -O qcow2 "$work/disk" "$image"
