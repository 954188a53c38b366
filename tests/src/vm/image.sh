#!/bin/bash
# Builds an emulated host: kernel, initrd, root.ext4 and Debian's own QEMU to run it. Nothing is done if they are there already,
# and Debian has no newer kernel. It has systemd and what our packages need, but not those.
#
#   image.sh DIRECTORY [RELEASE]    only the default, this host's release of Debian, gets ZFS, whose modules take most of the time
set -euo pipefail

here=$(realpath "$(dirname "$0")")
mkdir -p "$1"
cd "$1"
own=$(. /etc/os-release && echo "$VERSION_CODENAME")
release=${2:-$own}
packages=systemd-sysv,dbus,openssh-server,kmod,udev,procps,iproute2,acl,lvm2,xfsprogs,busybox-static,ca-certificates,rsync
packages+=,apparmor,lxc,lxcfs,dnsmasq-base,nftables,netbase,btrfs-progs,squashfs-tools
[ "$release" != "$own" ] || packages+=,zfsutils-linux,qemu-system-x86,qemu-utils,ovmf,lxd-agent,genisoimage,swtpm,e2fsprogs
[ "$release" != "$own" ] || packages+=,nfs-kernel-server,ceph-common,qemu-block-extra
find_kernel="apt-cache depends linux-image-amd64 | sed -n 's/.*Depends: *linux-image/linux-image/p'"
key="$release $(eval "$find_kernel") $(cat "$here"/*.sh | sha256sum)"
[ "$(cat key 2>/dev/null)" != "$key" ] || exit 0
rm -f key

step() { echo "== $(date +%T) $*"; }

"$here/sources.sh" "$release" >sources

# root FOLDER PACKAGES DOWNLOADS: a new root. What is only downloaded is unpacked without its scripts.
root() {
    rm -rf "$1"
    mmdebstrap --quiet --mode=root --variant=apt --dpkgopt=force-unsafe-io --aptopt='APT::Install-Recommends "false"' \
        --dpkgopt='path-exclude=/usr/share/man/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
        --include="$2" --customize-hook="cd \"\$1\" && export APT_CONFIG=\$MMDEBSTRAP_APT_CONFIG && apt-get -q download $3" \
        "$release" "$1" - <sources
    for file in "$1"/*.deb; do dpkg-deb --fsys-tarfile "$file" | tar -x --keep-directory-symlink -C "$1"; done
    rm "$1"/*.deb
}

step "installing Debian $release"
root machine "$packages" "\$($find_kernel)"
version=$(ls machine/lib/modules)

if [ "$release" = "$own" ] && [ "$(cat modules/version 2>/dev/null)" != "$version" ]; then
    step "building the modules of ZFS for Linux $version"
    root build "kmod,linux-headers-$version,gcc,make,libc6-dev" zfs-dkms
    chroot build /bin/sh -euc "cd /usr/src/zfs-*
        # Debug information only takes time.
        sed -i /^CONFIG_DEBUG_INFO/d /usr/src/linux-headers-$version/include/config/auto.conf
        ./configure -q --disable-dependency-tracking --prefix=/usr --with-config=kernel \
            --with-linux=/usr/src/linux-headers-${version%-amd64}-common --with-linux-obj=/usr/src/linux-headers-$version
        make -s -j$(nproc)
        find module -name '*.ko' -exec strip --strip-debug {} +"
    rm -rf modules
    mkdir modules
    find build/usr/src/zfs-*/module -name '*.ko' -exec cp -t modules {} +
    echo "$version" >modules/version
    rm -rf build
fi

step "unpacking Debian's own QEMU"
rm -rf emulator
mkdir emulator
(cd emulator && apt-get -q download {qemu-system-{x86,common,data},seabios}"/$own" && for file in *.deb; do dpkg-deb -x "$file" .; done)

mkdir -p "machine/lib/modules/$version/updates" machine/job
[ "$release" != "$own" ] || cp modules/*.ko "machine/lib/modules/$version/updates"
depmod -b machine "$version"
install -m 755 "$here/init.sh" machine/sbin/run-job
# Each host creates its own identity.
rm -f machine/etc/{hostid,hostname,resolv.conf} login login.pub
: >machine/etc/machine-id
ssh-keygen -q -t ed25519 -N '' -f login
install -D -m 600 login.pub machine/root/.ssh/authorized_keys
echo 'UsePAM no' >machine/etc/ssh/sshd_config.d/fast.conf
echo '/dev/vdb /job ext4 ro' >machine/etc/fstab
systemctl --root machine --quiet enable systemd-networkd systemd-network-generator
# Only the test that needs it starts it.
[ "$release" != "$own" ] || systemctl --root machine --quiet disable nfs-server nfs-client.target nfs-blkmap rpcbind.{service,socket}
cp "machine/boot/vmlinuz-$version" kernel
rm -f root.ext4
truncate -s 40G root.ext4
mkfs.ext4 -q -F -E assume_storage_prezeroed=1 -m 0 -d machine root.ext4

# Only what it takes to mount the disk, in the order in which the modules need each other.
rm -rf early
mkdir -p early/bin early/modules
cp "$(command -v busybox)" early/bin/busybox
modprobe -d machine -S "$version" --show-depends -a virtio_pci virtio_blk crc32c_generic ext4 |
    awk '$1 == "insmod" && !seen[$2]++ { print $2 }' |
    while read -r file; do
        xz --decompress --force --stdout "$file" >"early/modules/$(basename "$file" .xz)"
        basename "$file" .xz
    done >early/modules/order
install -m 755 "$here/early.sh" early/init
(cd early && find . | cpio --quiet -o -H newc | gzip) >initrd
rm -rf early machine sources
echo "$key" >key
step "the machine is ready"
