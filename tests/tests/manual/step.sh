#!/bin/bash
# Runs one step of a page on a host of a testbed, in a mount namespace of its own. See tests/docs/manual.md.
#
#   step.sh CODE WRAPPER EXPECTED_OUTPUT
set -euo pipefail
export HOME=$TESTBED/home
export TMPDIR=$HOME/tmp
# Stands for the root directory in the host paths of the manual.
ROOT=$TESTBED/root
HOST_PATH=$PATH
REPLACEMENTS=()

# ---- For the scripts of the pages ----

# allow PROGRAM...: a step finds only the programs that were allowed.
allow() {
    local program
    for program; do ln -sf "$(PATH=$HOST_PATH type -P "$program")" "$HOME/bin/"; done
}

# replace TEXT REPLACEMENT: in all later steps.
replace() { REPLACEMENTS+=("$1" "$2"); }

# retry COMMAND...: repeats it until it succeeds, as a reader would. Only the last attempt prints anything.
retry() {
    local deadline=$((SECONDS + ${RETRY_SECONDS:-30})) status=0
    until "$@" >"$TMPDIR/attempt.out" 2>"$TMPDIR/attempt.err"; do
        if ((SECONDS > deadline)); then
            status=1
            break
        fi
        sleep 0.3
    done
    cat "$TMPDIR/attempt.out"
    cat "$TMPDIR/attempt.err" >&2
    return $status
}

# prints TEXT COMMAND...: it succeeds, and its output contains the text.
prints() {
    local output
    output=$("${@:2}") || return
    echo "$output"
    [[ $output == *"$1"* ]]
}

# serves TEXT COMMAND...: it would run until Ctrl-C, and is ended once it has printed the text.
serves() {
    : >"$TMPDIR/served"
    set -m
    "${@:2}" >"$TMPDIR/served" 2>&1 &
    set +m
    local job=$! status=0
    retry grep -qF -- "$1" "$TMPDIR/served" || status=$?
    kill -- -"$job" || status=$?
    cat "$TMPDIR/served"
    return $status
}

# typing PROMPT KEYS [PROMPT KEYS]...: runs the page's command in a terminal, and answers each prompt.
typing() {
    local status=0
    : >"$TMPDIR/terminal"
    # shellcheck disable=SC2094 # the keys depend on what the terminal shows
    while (($# > 1)); do
        retry grep -qF -- "$1" "$TMPDIR/terminal" || exit
        printf %b "$2"
        shift 2
    done | SHELL=$BASH script -qefc "$CODE" /dev/null >"$TMPDIR/terminal" || status=$?
    cat "$TMPDIR/terminal"
    return $status
}

# launch NAME [OPTION...] and create NAME [OPTION...]: a container.
launch() { basalt -q launch images:debian/12 "$@"; }
create() { basalt -q create images:debian/12 "$@"; }

# Lets VMs start quickly: with little memory, and without UEFI.
small_vms() {
    basalt profile set default limits.memory=256MiB security.csm=true security.secureboot=false
}

# interface NAME: a link of the host that leads nowhere.
interface() {
    ip link add "$1" up type veth peer name "$1-peer"
    ip link set "$1-peer" up
}

# Waits until the host is seen as offline.
await_offline() { retry prints 'status: Offline' basalt cluster show "$1"; }

# The agent looks for the programs of the host, and has another state directory in a testbed.
basaltd() { PATH=$HOST_PATH "$PROGRAMS/basaltd" --state-dir "$BASALT_DIR" "$@"; }

# ---- The step ----

prepare() {
    mkdir -p "$HOME"/{bin,tmp,work,.config/basalt} "$ROOT"/{dev,mnt,run,srv}
    ln -s "$PROGRAMS"/{basalt,basalt-image} "$HOME/bin/"
    local tools
    mapfile -t tools < <(type -P cat chmod cp curl date grep gzip head ip jq ln mkdir mv rm script sed sleep tar touch truncate)
    ln -s "${tools[@]}" "$HOME/bin/"
    printf '[remotes.images]\naddress = "https://%s:8443"\nprotocol = "simplestreams"\n' "$SERVERS" \
        >"$HOME/.config/basalt/remotes.toml"
    printf '127.0.0.1 localhost\n%s node1 %s basalt.example.org\n' "$SUBNET.1" "${MEMBER_PREFIX}1" >"$TESTBED/hosts"
    : >"$TESTBED/variables"
}

# Rewrites the names, addresses and host paths of the manual in CODE to those of the testbed.
translate() {
    local path before index
    for path in /backups /dev/pve /dev/sd /dev/tty /etc/pve /home /media /mnt /run /srv /tmp /var/backups; do
        for before in ' ' = :; do CODE=${CODE//"$before$path"/"$before$ROOT$path"}; done
    done
    CODE=${CODE//\/var\/lib\/basalt\//$BASALT_DIR/}
    CODE=${CODE//\/etc\/basalt/$CONFIGURATION}
    CODE=${CODE//192.0.2./$SUBNET.}
    for index in 1 2 3; do CODE=${CODE//node$index/$MEMBER_PREFIX$index}; done
    for ((index = 0; index < ${#REPLACEMENTS[@]}; index += 2)); do
        CODE=${CODE//"${REPLACEMENTS[index]}"/"${REPLACEMENTS[index + 1]}"}
    done
    if [[ $CODE == *' TOKEN'* ]]; then
        local printed
        printed=$(<"$TESTBED/previous-output")
        CODE=${CODE// TOKEN/ ${printed##*[[:space:]]}}
    fi
}

# Keeps the variables and functions for the next step, which may run on another host.
save() {
    export -n BASALT_DIR CODE
    { declare -px; declare -p REPLACEMENTS; declare -f; } >"$TESTBED/variables"
}

run() { eval "$CODE"; }
prints_exactly() { [[ $("${@:2}") == "$1" ]]; }

SUBNET=${SERVERS%.*}
MEMBER_PREFIX=${BASALT_DIR##*/}
MEMBER_PREFIX=${MEMBER_PREFIX%?}
[[ -d $HOME ]] || prepare

# The step cannot write to the root file system of this machine, nor reach its services by their sockets.
mount --bind "$CONFIGURATION" "$CONFIGURATION"
mount --bind "$TESTBED/hosts" /etc/hosts
mount -t tmpfs none /run
mount -o remount,bind,ro /
export PATH=$HOME/bin
export INCUS_DIR=$TESTBED/incus-${MEMBER_PREFIX}1
export LXD_DIR=$TESTBED/lxd-${MEMBER_PREFIX}1
cd "$HOME/work"
# shellcheck source=/dev/null
source "$TESTBED/variables"
trap save EXIT
# Ending by `set -e` within `eval` makes bash 5.2 print an internal error.
set -E
trap exit ERR
CODE=$1
translate
set -a
if [[ $3 ]]; then
    # The guest may still be booting.
    RETRY_SECONDS=240 retry prints_exactly "$3" run
else
    eval "$2 run"
fi
