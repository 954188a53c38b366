# shellcheck shell=bash
# Assertions for scripts that test whole hosts. These provide WORK, a scratch directory, and `on HOST COMMAND`.

step() { echo "== $(date +%T) $*"; }
fail() { echo "FAILED: $*" >&2; exit 1; }

# eventually COMMAND...: repeats it every `interval` seconds until it succeeds, for up to `patience` seconds.
patience=120 interval=0.5
eventually() {
    local end=$((SECONDS + patience)) last=$WORK/last.$BASHPID
    until "$@" >"$last" 2>&1; do
        [ $SECONDS -lt $end ] || fail "$*: $(cat "$last")"
        sleep "$interval"
    done
}

# same WHAT EXPECTED ACTUAL
same() { [ "$2" = "$3" ] || fail "$1: expected '$2', got '$3'"; }

# has TEXT PATTERN
has() { grep -qE -- "$2" <<<"$1" || fail "no '$2' in: $1"; }

# pid_of HOST INSTANCE: the first process of a guest that runs there.
pid_of() { on "$1" "basalt query /1.0/instances/$2/state" | sed -n 's/.*"pid": *\([1-9][0-9]*\).*/\1/p' | grep .; }
