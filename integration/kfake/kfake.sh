#!/usr/bin/env bash
# Builds main.go once, and becomes it: kfake.sh [ARGUMENT...]
# Without arguments, it only builds into $KELDA_CACHE (default: ~/.cache/kelda).
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"
dir=${KELDA_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/kelda}/kfake-$(cat go.mod go.sum main.go | sha256sum | cut -c 1-12)

if [ ! -e "$dir/.complete" ]; then
  mkdir -p "$dir"
  exec 8> "$dir/.lock"; flock 8
  if [ ! -e "$dir/.complete" ]; then
    # With the flags of the stock Go clients, go finds the compiled standard library in its cache.
    GOFLAGS=-mod=readonly go build -buildvcs=false -gcflags='all=-N -l -dwarf=false' -ldflags=-w -o "$dir/kfake" . >&2
    touch "$dir/.complete"
  fi
  exec 8>&-
fi
[ $# -eq 0 ] || exec "$dir/kfake" "$@"
