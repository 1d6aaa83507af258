#!/usr/bin/env bash
# Runs a command with its own loopback network and mounts: isolated.sh COMMAND...
# The default ports are free there, and every process ends with the command.
set -euo pipefail
options=(--net --mount --pid --fork --mount-proc --kill-child)
[ "$EUID" -eq 0 ] || options+=(--map-root-user)
PATH=$PATH:/usr/sbin:/sbin
exec unshare "${options[@]}" sh -ec 'ip link set lo up; "$@"' sh "$@"
