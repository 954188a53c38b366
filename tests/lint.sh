#!/bin/bash
# Lints Python and shell files: ruff on all, mypy on those outside a crate's tests/, and shellcheck. The files in
# lint-exempt.txt, which are those of release 05a1929, are left out.
#
#   tests/lint.sh TARGET      the linters for Python are installed below this directory
set -euo pipefail
tools=(ruff==0.17.9 mypy==2.5.0)
venv=$(realpath -m "$1")/lint
cd "$(dirname "$0")/.."

if [ "$(cat "$venv/installed" 2>/dev/null)" != "${tools[*]}" ]; then
    python3 -m venv --clear "$venv"
    "$venv/bin/pip" install -q --no-compile --disable-pip-version-check "${tools[@]}"
    echo "${tools[*]}" >"$venv/installed"
fi

files=$(git ls-files --cached --others --exclude-standard | grep -vxF -f tests/lint-exempt.txt)
python=() typed=() shell=()
while read -r file; do
    [ -f "$file" ] || continue
    interpreter=
    [[ ${file##*/} == *.* ]] || read -r interpreter <"$file" || true
    if [[ $file == *.py || $interpreter == '#!'*python* ]]; then
        python+=("$file")
        [[ $file == */tests/* ]] || typed+=("$file")
    elif [[ $file == *.sh || $interpreter == '#!'*sh ]]; then
        shell+=("$file")
    fi
done <<<"$files"

"$venv/bin/ruff" check --quiet --no-cache --line-length 120 "${python[@]}"
"$venv/bin/mypy" --strict --no-error-summary --cache-dir "$venv/cache" "${typed[@]}"
shellcheck "${shell[@]}"
