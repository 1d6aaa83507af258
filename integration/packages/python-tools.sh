#!/usr/bin/env bash
# Installs pytest, mypy and ruff, and prints the directory of their virtual environment.
set -euo pipefail
cache=${KELDA_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/kelda}
packages=(pytest==8.4.2 mypy==1.18.2 ruff==0.12.0)
tools=$cache/python-tools-$(echo "${packages[*]}" | sha256sum | cut -c 1-12)
mkdir -p "$cache"
exec 9> "$tools.lock"
flock 9
if [ ! -e "$tools/complete" ]; then
  python3 -m venv --clear "$tools"
  "$tools/bin/pip" install --quiet --disable-pip-version-check "${packages[@]}" >&2
  touch "$tools/complete"
fi
echo "$tools"
