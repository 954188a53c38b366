#!/bin/bash
# Checks the versions of the compilers, and reports all that are missing or too old. Debian's packages of them are too old.
#   tests/toolchain.sh rust node    either or both
set -euo pipefail
cd "$(dirname "$0")/.."

problems=()

# require NAME NEEDED_VERSION FOUND_VERSION ADVICE. The found version is empty if the program does not run.
require() {
    printf '%s\n' "$2" "$3" | sort --check=quiet --version-sort ||
        problems+=("Basalt needs $1 $2 or newer, but PATH has ${3:-none that works}. $4")
}

for language in "$@"; do
    case $language in
        rust)
            # Debian 12's cargo cannot parse the manifest, and so never reports the required version itself.
            needed=$(sed -n 's/^rust-version = "\(.*\)"$/\1/p' Cargo.toml)
            found=$("${CARGO:-cargo}" --version 2>/dev/null | cut -d' ' -f2) || found=
            require Rust "$needed" "$found" "Install it with rustup (https://rustup.rs), or run 'rustup update'."
            ;;
        node)
            needed=$(sed -n 's/^ *"node": ">=\(.*\)"$/\1/p' api/web/package.json)
            found=$(node --version 2>/dev/null) || found=
            require Node.js "$needed" "${found#v}" "Install it from https://nodejs.org/en/download."
            npm --version >/dev/null 2>&1 ||
                problems+=("Basalt needs npm, but PATH has none that works. It comes with Node.js from https://nodejs.org/en/download.")
            ;;
        *)
            echo "usage: $0 [rust] [node]" >&2
            exit 2
            ;;
    esac
done

[ ${#problems[@]} -gt 0 ] || exit 0
[ -z "${SUDO_USER:-}" ] || problems+=("sudo resets PATH: install as root, and run make in the shell of 'sudo -i'.")
printf '%s\n' "${problems[@]}" >&2
exit 1
