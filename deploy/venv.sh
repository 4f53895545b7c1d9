#!/usr/bin/env bash
# venv.sh DIR PACKAGE... installs packages into a Python virtual environment.
# It creates the environment, and installs Debian's python3-venv, if they are missing.
set -euo pipefail
dir=${1:?usage: venv.sh DIR PACKAGE...}
shift
python3 -c 'import ensurepip' 2>/dev/null || "$(dirname "$0")/apt.sh" python3-venv
[ -x "$dir/bin/pip" ] || python3 -m venv "$dir"
"$dir/bin/pip" install -q --disable-pip-version-check "$@"
