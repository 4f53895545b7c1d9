#!/usr/bin/env bash
# venv.sh DIR PACKAGE... installs packages into a Python virtual environment.
# It creates the environment, and installs Debian's python3-venv, if they are missing.
set -euo pipefail
dir=${1:?usage: venv.sh DIR PACKAGE...}
shift
if ! python3 -c 'import ensurepip' 2>/dev/null; then
	as_root=()
	[ "$(id -u)" -eq 0 ] || as_root=(sudo)
	"${as_root[@]}" apt-get update -qq
	"${as_root[@]}" apt-get install -y -qq python3-venv
fi
[ -x "$dir/bin/pip" ] || python3 -m venv "$dir"
"$dir/bin/pip" install -q --disable-pip-version-check "$@"
