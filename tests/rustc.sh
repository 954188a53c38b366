#!/bin/sh
# The compiler of our crates in `make test`, a wrapper of rustc for cargo. It adds the lints of clippy, and fails on any warning.

# Unoptimised code is mostly calls, which position-independent code makes indirect.
set -- "$@" -D warnings -C relocation-model=static
case " $* " in
    # Clippy sees the libraries and the client with their unit tests. It turns MIR optimisation off, which would slow them down.
    *" --crate-type lib "* | *" --crate-name basalt "*" --crate-type bin "*) exec "$@" ;;
    *) exec clippy-driver "$@" ;;
esac
