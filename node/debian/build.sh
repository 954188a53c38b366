#!/bin/bash
# Builds the packages basalt, basaltd and basalt-web from what cargo and `make web` have built, as Debian 12's own Rust
# is too old.
#
#   node/debian/build.sh PROGRAMS CONSOLE FOLDER
#
# FOLDER becomes a repository for apt with just these packages. DEB_VERSION sets their version; by default it grows with
# each commit.
set -euo pipefail

programs=$(realpath "$1")
console=$(realpath "$2")
folder=$(realpath -m "$3")
cd "$(dirname "$0")/../.."
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
source=$scratch/basalt

version=$("$programs/basaltd" --version | cut -d' ' -f2)
date=$(date --rfc-email)
if [ -e .git ]; then
    # Not the number of commits, which is wrong in a shallow clone.
    version=$version+git$(TZ=UTC git log -1 --date=format-local:%Y%m%d%H%M%S --format=%cd.%h)
    date=$(git log -1 --format=%cD)
fi

mkdir -p "$source/bin" "$source/doc"
cp -r node/debian "$source"
cp "$programs"/{basalt,basaltd,basalt-image,basalt-vmm} "$source/bin"
cp -r "$console" "$source/web"
cp --parents README.md {node,tests,ansible}/docs/*.md node/docs/*.png LICENSE \
    {ansible,ansible/roles/*,migration,node/vmm,raft,storage,tests}/README.md ansible/roles/monitoring/files/* "$source/doc"
# Debian Policy 12.7 gives release notes this name.
cp node/docs/changelog.md "$source/NEWS"
cat >"$source/debian/changelog" <<END
basalt (${DEB_VERSION:-$version}) unstable; urgency=medium

  * NEWS.gz lists the changes, and what to do before an upgrade.

 -- $(sed -n 's/^Maintainer: //p' node/debian/control)  $date
END
for program in basalt basaltd; do
    ${CARGO:-cargo} tree --quiet --locked --package $program --edges normal,no-proc-macro --prefix none --format '{p}: {l}' |
        sed 's/ (\*)$//; /^[^:]* (\//d' | sort -u >"$source/$program.crates"
done

(cd "$source" && dpkg-buildpackage --build=binary --no-sign --no-pre-clean)
mkdir -p "$folder"
rm -f "$folder"/basalt{,d,-web}_*.deb
mv "$scratch"/*.deb "$folder"
(cd "$folder" && dpkg-scanpackages . >Packages)
ls "$folder"/*.deb
