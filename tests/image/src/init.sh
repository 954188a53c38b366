#!/bin/sh
# Process 1. BusyBox's own init sleeps for two to three seconds in every shutdown; this one waits only while processes run.
#
# It reads /etc/inittab in BusyBox's format (TTY::ACTION:COMMAND), with the actions sysinit, respawn and shutdown.
#
#   USR1, USR2, PWR   power off: `halt`, `poweroff`, LXC
#   TERM, INT         reboot: `reboot`, LXC
#   HUP               start the respawn entries that are new
# shellcheck disable=SC2317 # functions are called by name
[ $$ = 1 ] || { echo "init: must be process 1" >&2; exit 1; }
export PATH=/sbin:/usr/sbin:/bin:/usr/bin SHELL=/bin/sh USER=root TERM="${TERM:-linux}"

# each ACTION FUNCTION: calls the function with a shell command for each entry with that action.
each() {
    while IFS=: read -r tty _ action command <&3; do
        case $tty in \#*) continue ;; esac
        [ "$action" != "$1" ] || "$2" "exec $command${tty:+ <>/dev/$tty >&0 2>&0}" 3<&-
    done 3</etc/inittab
}

run() { sh -c "$1"; }

started=
respawn() {
    case $started in *"<$1>"*) return ;; esac
    started="$started<$1>"
    # The second setsid forks, as it leads a session. With `&`, the command and its children would ignore Ctrl-C.
    # shellcheck disable=SC2016 # for the inner shell
    setsid setsid sh -c 'while :; do setsid sh -c "$1"; sleep 1; done' respawn "$1"
}

# Kernel threads and zombies have no program.
others_run() {
    for program in /proc/[0-9]*/exe; do
        [ "$program" != /proc/1/exe ] && [ -e "$program" ] && return
    done
    return 1
}

# finish poweroff|reboot
finish() {
    trap - USR1 USR2 PWR TERM INT HUP
    each shutdown run
    # Interactive shells ignore TERM.
    kill -TERM -1 2>/dev/null
    kill -HUP -1 2>/dev/null
    tries=100
    while others_run && [ $((tries -= 1)) -gt 0 ]; do sleep 0.01; done
    kill -KILL -1 2>/dev/null
    # In a container, sync would write out all file systems of the host.
    "$1" -f ${container:+-n}
    exit
}

trap 'finish poweroff' USR1 USR2 PWR
trap 'finish reboot' TERM INT
each sysinit run
trap 'reload=yes' HUP
reload=yes idle=
while :; do
    while [ "$reload" ]; do
        reload=
        each respawn respawn
    done
    # While it has a job to wait for, the shell also reaps orphans.
    if [ -z "$idle" ] || ! kill -0 "$idle" 2>/dev/null; then
        sleep inf &
        idle=$!
    fi
    wait
done
