#!/usr/bin/env bash
# Runs the installation commands of docs/iceberg.md in $KELDA_CACHE, and prints their directory.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
docs=$here/../../../docs
inputs=("$docs"/examples/iceberg/{worker.xml,plugin.xml,requirements.txt})
commands=$(awk '/^```sh$/ { inside = 1; next } inside && /^```$/ { exit } inside' "$docs/iceberg.md")
installed=$KELDA_CACHE/iceberg-$(cat "${inputs[@]}" "$here/requirements.txt" - <<< "$commands" | sha256sum | cut -c 1-12)

mkdir -p "$KELDA_CACHE"
exec 9> "$installed.lock"
flock 9
if [ ! -e "$installed/.complete" ]; then
  rm -rf "$installed"
  mkdir "$installed"
  cp "${inputs[@]}" "$installed"
  cd "$installed"
  export PIP_DISABLE_PIP_VERSION_CHECK=1
  bash -ec "$commands" >&2
  venv/bin/pip install -q -r "$here/requirements.txt" >&2
  touch .complete
fi
echo "$installed"
