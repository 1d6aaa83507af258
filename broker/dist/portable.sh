#!/usr/bin/env bash
# Builds the kelda of a release, which needs only an old glibc, on a machine of either architecture:
# portable.sh x86_64|aarch64 GLIBC CARGO_OPTION...
# Zig compiles the C code, and links against the symbols of that glibc version.
set -euo pipefail
if [ $# -lt 2 ] || [[ $1 != x86_64 && $1 != aarch64 ]]; then
  echo "usage: portable.sh x86_64|aarch64 GLIBC CARGO_OPTION..." >&2
  exit 2
fi
target=$1-unknown-linux-gnu
packages=(ziglang==0.17.1 cargo-zigbuild==0.25.1)
cache=${KELDA_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/kelda}
tools=$cache/zig-$(echo "${packages[*]}" | sha256sum | cut -c 1-12)
read -ra cargo <<< "${CARGO:-cargo}"
cd "$(dirname "$0")/../.."

install_tools() (
  mkdir -p "$cache"
  exec 9> "$tools.lock"
  flock 9
  if [ ! -e "$tools/complete" ]; then
    python3 -m venv --clear "$tools"
    "$tools/bin/pip" install --quiet --disable-pip-version-check "${packages[@]}"
    touch "$tools/complete"
  fi
  [ -d "$(rustc --print target-libdir --target "$target")" ] || rustup target add "$target"
)

install_tools
PATH=$tools/bin:$PATH exec "${cargo[@]}" zigbuild --release --target "$target.$2" "${@:3}"
