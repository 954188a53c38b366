# shellcheck shell=bash disable=SC2154
# For the scripts beside it, which run in an emulated host. They provide `logs`, a function, and `deadline`, in seconds.
set -Euo pipefail
export PATH=/job:$PATH TERM=dumb

step() { echo "== $(date +%T) $*"; }

# If the shell of BASALT_TESTBED_KEEP exits with 0, the script continues, and fails at its end.
fail() {
    echo "failed: $*"
    logs || true
    trap 'exit 1' EXIT
    inspect || exit 1
} >&2
trap '[ $BASH_SUBSHELL = 0 ] || exit 1; fail "lines $LINENO ${BASH_LINENO[*]}: $BASH_COMMAND"' ERR

# soon COMMAND...: waits until it succeeds.
soon() {
    local end=$((SECONDS + deadline))
    until "$@" >last 2>&1; do
        [ $SECONDS -lt $end ] || { fail "$*: $(cat last)" && return; }
        sleep 3
    done
}

# refused TEXT COMMAND...: it has to fail with that message.
refused() {
    if "${@:2}" >last 2>&1 || ! grep -qF -- "$1" last; then fail "${*:2} does not say '$1': $(cat last)"; fi
}

same() { [ "$1" = "$2" ] || fail "'$1' is not '$2'"; }

# Raft and the agent's test of KVM have deadlines that an emulated host misses.
relax_deadlines() {
    printf 'heartbeat_ms = 1000\nelection_min_ms = 20000\nelection_max_ms = 30000\n' >slow.toml
    mkdir -p /run/basalt
    echo "{\"boot\": \"$(cat /proc/sys/kernel/random/boot_id)\", \"works\": true, \"at\": 0}" >/run/basalt/kvm.json
}
