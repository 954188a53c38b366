# shellcheck shell=bash
hosts 3
needs vm
allow mount
mkdir /mnt/nas
# The image was built for the image server already. A step cannot write to the cache, so it gets a copy.
cached() {
    mkdir cache
    cp /var/cache/basalt-image/*.tar.gz cache
    mount --bind cache /var/cache/basalt-image
    "$@"
}
page 'basalt init'
page 'basalt-image busybox'
page 'basalt exec web -- sh'
page 'basalt cluster token node2'
page 'basalt launch busybox db'
page 'basalt-image --vm' cached
page 'basalt move vm1'
page 'basalt backup key'
page 'basalt backup target create'
page 'basalt backup restore'
page 'basalt config set web'
await-standby web
cut-power
page 'basalt exec web -- cat'
