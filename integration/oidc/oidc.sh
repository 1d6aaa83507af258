#!/usr/bin/env bash
# Installs the OpenID Connect provider once, and becomes it: oidc.sh [PORT DIRECTORY]
# Without arguments, it only installs into $KELDA_CACHE (default: ~/.cache/kelda).
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"
files=(package.json package-lock.json server.js)
dir=${KELDA_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/kelda}/oidc-$(cat "${files[@]}" | sha256sum | cut -c 1-12)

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
[ $# -eq 0 ] || exec node "$dir/server.js" "$@"
