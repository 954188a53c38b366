#!/bin/bash
# Makes a small machine: kernel, initrd and root.ext4 in a folder. Nothing is done if they are there already, and Debian has no
# newer kernel.
#
#   image.sh FOLDER zfs           with ZFS in its kernel: 15 minutes on two cores, most of them for the modules
#   image.sh FOLDER hypervisor    with Debian's own QEMU, and drivers for all hardware: 3 minutes
set -euo pipefail

here=$(realpath "$(dirname "$0")")
mkdir -p "$1"
cd "$1"
release=$(. /etc/os-release && echo "$VERSION_CODENAME")
kind=$2
case $kind in
    zfs) kernel=cloud-amd64 packages=zfsutils-linux,btrfs-progs,xfsprogs,squashfs-tools ;;
    hypervisor) kernel=amd64 packages=qemu-system-x86,ovmf,lxd-agent,lxc,dnsmasq-base,nftables,netbase,genisoimage,btrfs-progs,rsync ;;
esac
package=$(apt-cache depends "linux-image-$kernel" | sed -n 's/.*Depends: *//p' | sed -n 1p)
[ -n "$package" ] || { echo "apt knows no kernel: run apt-get update" >&2; exit 1; }
version=${package#linux-image-}
key="$release $version $(cat "$here"/*.sh | sha256sum)"
[ "$(cat key 2>/dev/null)" != "$key" ] || exit 0

step() { echo "== $(date +%T) $*"; }

# The machine's own mirrors, with the section that ZFS is in.
apt-get indextargets --format '$(SITE) $(RELEASE)' 'Created-By: Packages' | sort -u |
    grep -E " $release(-updates|-security)?$" |
    sed 's|\(.*\) \(.*\)|deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] \1 \2 main contrib|' >sources

# root FOLDER PACKAGES DOWNLOADS: a new root. What is only downloaded is unpacked without its scripts.
root() {
    rm -rf "$1"
    mmdebstrap --quiet --mode=root --variant=minbase --aptopt='APT::Install-Recommends "false"' \
        --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
        --include="$2" --customize-hook="cd \"\$1\" && APT_CONFIG=\$MMDEBSTRAP_APT_CONFIG apt-get -q download $3" \
        "$release" "$1" - <sources
    for file in "$1"/*.deb; do dpkg-deb --fsys-tarfile "$file" | tar -x --keep-directory-symlink -C "$1"; done
    rm "$1"/*.deb
}

if [ "$kind" = zfs ] && [ "$(cat modules/version 2>/dev/null)" != "$version" ]; then
    step "building the modules of ZFS for Linux $version"
    root build "kmod,linux-headers-$version,gcc,make,libc6-dev" zfs-dkms
    chroot build /bin/sh -euc "cd /usr/src/zfs-*
        ./configure -q --disable-dependency-tracking --prefix=/usr --with-config=kernel \
            --with-linux=/usr/src/linux-headers-${version%%-cloud-*}-common --with-linux-obj=/usr/src/linux-headers-$version
        make -s -j$(nproc)
        find module -name '*.ko' -exec strip --strip-debug {} +"
    rm -rf modules
    mkdir modules
    find build/usr/src/zfs-*/module -name '*.ko' -exec cp -t modules {} +
    echo "$version" >modules/version
    rm -rf build
fi

if [ "$kind" = hypervisor ]; then
    step "unpacking Debian's own QEMU"
    rm -rf emulator
    mkdir emulator
    (cd emulator && apt-get -q download {qemu-system-{x86,common,data},seabios}"/$release" && for file in *.deb; do dpkg-deb -x "$file" .; done)
fi

step "installing the machine"
root machine "kmod,udev,procps,iproute2,qemu-utils,$packages" "$package"
mkdir -p "machine/lib/modules/$version/updates" machine/job
[ "$kind" != zfs ] || cp modules/*.ko "machine/lib/modules/$version/updates"
depmod -b machine "$version"
install -m 755 "$here/init.sh" machine/sbin/run-job
cp "machine/boot/vmlinuz-$version" kernel
rm -f root.ext4
truncate -s 8G root.ext4
mkfs.ext4 -q -F -O ^has_journal -m 0 -d machine root.ext4

# Only what it takes to mount the disk, in the order in which the modules need each other.
rm -rf early
mkdir -p early/bin early/modules
cp "$(command -v busybox)" early/bin/busybox
modprobe -d machine -S "$version" --show-depends -a virtio_pci virtio_blk crc32c_generic ext4 |
    awk '$1 == "insmod" && !seen[$2]++ { print $2 }' |
    while read -r file; do
        cp "$file" early/modules
        basename "$file"
    done >early/modules/order
install -m 755 "$here/early.sh" early/init
(cd early && find . | cpio --quiet -o -H newc | gzip) >initrd
rm -rf early machine sources
echo "$key" >key
step "the machine is ready"
