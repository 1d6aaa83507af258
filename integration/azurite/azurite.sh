#!/usr/bin/env bash
# Installs the emulator of Azure Blob Storage once, and becomes it: azurite.sh [PORT]
# Without arguments, it only installs into $KELDA_CACHE (default: ~/.cache/kelda).
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"
files=(package.json package-lock.json)
dir=${KELDA_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/kelda}/azurite-$(cat "${files[@]}" | sha256sum | cut -c 1-12)

if [ ! -e "$dir/.complete" ]; then
  mkdir -p "$dir"
  exec 8> "$dir/.lock"; flock 8
  if [ ! -e "$dir/.complete" ]; then
    cp "${files[@]}" "$dir"
    (cd "$dir" && npm ci --silent --ignore-scripts --no-audit --no-fund >&2)
    touch "$dir/.complete"
  fi
  exec 8>&-
fi
[ $# -eq 0 ] || exec node "$dir/node_modules/azurite/dist/src/blob/main.js" --blobHost 127.0.0.1 \
  --blobPort "$1" --inMemoryPersistence --disableTelemetry --skipApiVersionCheck --silent
