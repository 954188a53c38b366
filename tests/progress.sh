#!/bin/bash
# Runs a cargo build and reports its progress every 20 seconds. Cargo's own bar counts crates, and so stands nearly
# still during the last half of the build, when the few large ones are compiled.
#
#   tests/progress.sh MINUTES CARGO build ...      MINUTES is the time that a first build takes on two cores
set -euo pipefail
expected=$1
shift

"$@" --quiet --message-format=json-render-diagnostics | {
    crates=0 last=none next=20
    while true; do
        if read -r -t 5 line; then
            [[ $line =~ \"compiler-artifact\".*\"kind\":\[\"(lib|bin|proc-macro)\"\][^}]*\"name\":\"([^\"]*)\" ]] || continue
            crates=$((crates + 1)) last=${BASH_REMATCH[2]}
        elif [ $? -le 128 ]; then
            # Not a timeout, but the end of the output.
            break
        fi
        if [ $SECONDS -ge $next ]; then
            printf '  %d:%02d of about %d:00 (first build, 2 cores): %d crates built, the last was %s\n' \
                $((SECONDS / 60)) $((SECONDS % 60)) "$expected" $crates "$last"
            next=$((next + 20))
        fi
    done
}
