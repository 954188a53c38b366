# For the scripts beside it that run playbooks: machines with SSH, an inventory, and the collection as an operator installs it.
installed=e2fsprogs,openssh-server,procps,python3,python3-apt,zstd
available=apparmor,btrfs-progs,busybox-static,ethtool,faketime,genisoimage,lxcfs,lxd-agent,openssl,ovmf,ovn-central,ovn-host
available+=,linux-image-cloud-amd64,prometheus,qemu-system-x86,qemu-utils,sudo,swtpm,systemd-timesyncd,zfs-fuse
. "$(dirname "$0")/machines.sh"

export ANSIBLE_HOME=$WORK/ansible ANSIBLE_COLLECTIONS_PATH=$WORK/collections ANSIBLE_INVENTORY=$WORK/inventory.yml
export ANSIBLE_MODULE_COMPRESSION=ZIP_STORED ANSIBLE_DISPLAY_SKIPPED_HOSTS=no
export ANSIBLE_NOCOLOR=1 ANSIBLE_PIPELINING=1 ANSIBLE_PYTHON_INTERPRETER=/usr/bin/python3 ANSIBLE_TIMEOUT=30 LC_ALL=C.UTF-8
# The path of the shared connection must be short.
mount -t tmpfs tmpfs /run
export ANSIBLE_SSH_CONTROL_PATH_DIR=/run/ssh
export ANSIBLE_SSH_COMMON_ARGS="-i $WORK/key -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o ServerAliveInterval=5"
ssh-keygen -q -t ed25519 -N '' -f "$WORK/key"
ansible-galaxy collection install "$here/../../../ansible" -p "$WORK/collections" </dev/null 2>&1 | cat >"$WORK/galaxy"

# create_host MACHINE [LINE...]: like create, and Ansible can log in.
create_host() {
    create "$@"
    install -D -m 600 "$WORK/key.pub" "$(root_of "$1")/root/.ssh/authorized_keys"
    on "$1" 'ssh-keygen -q -t ed25519 -N "" -f /etc/ssh/ssh_host_ed25519_key; systemctl reset-failed; systemctl restart ssh'
}

# inventory MEMBERS CENTRALS MONITORS: each is a list of machines. Standard input has variables for all, as YAML.
inventory() {
    hosts() { for name in $1; do echo -n "$name: {ansible_host: 10.99.0.${name#m}}, "; done; }
    mkdir -p "$WORK/group_vars"
    { echo "host_package_folder: $DEBS"; cat; } >"$WORK/group_vars/all.yml"
    cat >"$ANSIBLE_INVENTORY" <<END
basalt: {hosts: {$(hosts "$1")}}
basalt_ovn_central: {hosts: {$(hosts "$2")}}
basalt_monitoring: {hosts: {$(hosts "$3")}}
END
}

# try PLAYBOOK OPTION...: runs it, with its output in $WORK/out. ANSIBLE_PLAYBOOK may name another version of Ansible.
try() {
    local book=$1
    shift
    "${ANSIBLE_PLAYBOOK:-ansible-playbook}" "basalt.cluster.$book" "$@" </dev/null >"$WORK/out" 2>&1
}

play() { try "$@" || fail "$*: $(tail -40 "$WORK/out")"; }

# refused PLAYBOOK OPTION...: prints why.
refused() {
    ! try "$@" || fail "$* was not refused"
    cat "$WORK/out"
}

# The tasks of the last run that have changed something, each with its host.
changes() {
    awk '/^TASK / { sub(/ \*+$/, ""); task = $0 }
        /^changed: / { sub(/]?$/, "]", $2); print task, $2 }' "$WORK/out" | sort -u
}

# predicted PLAYBOOK OPTION...: runs it, after a run in check mode that changes nothing and names the same changes.
predicted() {
    local before
    before=$(contents)
    play "$@" --check
    changes >"$WORK/predicted"
    same "files after a run in check mode" "$before" "$(contents)"
    play "$@"
    changes | diff "$WORK/predicted" - || fail "check mode has predicted the changes with <, and the run has made those with >"
}

# settled PLAYBOOK OPTION...: a run changes nothing, and check mode knows that.
settled() {
    predicted "$@"
    same "changes of another run" "" "$(changes)"
}

# A checksum of the settings and packages of all machines.
contents() {
    (cd "$WORK" && find "$prefix"-*/root/{etc,usr/local,var/lib/dpkg/status} -type f -exec cksum {} + | sort | cksum)
}

# members MACHINE: names and states, as it sees them.
members() { on "$1" 'basalt cluster list -f json' | python3 -c 'import json, sys; print(*("%(server_name)s:%(status)s" % one for one in json.load(sys.stdin)))'; }

all_online() { [ "$(members m1)" = "m1:Online m2:Online m3:Online" ]; }

# servers MACHINE DATABASE: the addresses in the cluster of a database of OVN, nb or sb.
servers() {
    local -A names=([nb]=OVN_Northbound [sb]=OVN_Southbound)
    on "$1" "ovs-appctl -t /run/ovn/ovn$2_db.ctl cluster/status ${names[$2]}" | sed -n 's/.* at ssl:\([0-9.]*\):.*/\1/p' | sort | xargs
}

chassis() { on "$1" 'ovn-sbctl --no-leader-only --columns=other_config list Chassis' | sed -n 's/.*basalt-member=\(m.\).*/\1/p' | sort | xargs; }

# whole MACHINE: the cluster and OVN have m1, m2 and m3, and no others.
whole() {
    eventually all_online
    for database in nb sb; do same "servers of $database" "10.99.0.1 10.99.0.2 10.99.0.3" "$(servers "$1" $database)"; done
    eventually eval "[ \"\$(chassis $1)\" = 'm1 m2 m3' ]"
}
