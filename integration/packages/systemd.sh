#!/usr/bin/env bash
# Runs the .deb under systemd, in a container without a network: systemd.sh PACKAGE [OLDER_PACKAGE]
#
# The upgrade starts from OLDER_PACKAGE, or else from PACKAGE. Needs root, systemd-nspawn and
# debootstrap. The first run installs a minimal Debian from DEBIAN_MIRROR into the cache.
set -Eeuo pipefail
here=$(dirname "$(realpath "$0")")
if [ $# -lt 1 ] || [ $# -gt 2 ] || [ ! -f "$1" ] || [ ! -f "${2:-$1}" ]; then
  echo "usage: systemd.sh PACKAGE [OLDER_PACKAGE], where each is a .deb of Kelda" >&2
  exit 2
fi
PATH=$PATH:/usr/sbin:/sbin
if [ "$EUID" -ne 0 ] || ! hash systemd-nspawn debootstrap; then
  echo "systemd.sh: needs root, and the packages systemd-container and debootstrap" >&2
  exit 1
fi

suite=bookworm
system=${KELDA_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/kelda}/systemd-$suite
if [ ! -d "$system" ]; then
  rm -rf "$system.partial"
  mkdir -p "$system.partial"
  unshare --mount debootstrap --variant=minbase --include=systemd,systemd-sysv,dbus \
    "$suite" "$system.partial" ${DEBIAN_MIRROR:+"$DEBIAN_MIRROR"} > /dev/null
  mv "$system.partial" "$system"
fi

work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cp -a "$system" "$work/system"
echo "127.0.0.1 localhost" > "$work/system/etc/hosts"
install -Dm644 "$1" "$work/system/test/kelda.deb"
install -m644 "${2:-$1}" "$work/system/test/older.deb"
install "$here/systemd-cases.sh" "$work/system/test"
cat > "$work/system/etc/systemd/system/test.service" << 'END'
[Unit]
Wants=dbus.service
After=dbus.service
SuccessAction=poweroff-force
FailureAction=poweroff-force

[Service]
Type=oneshot
ExecStart=/test/systemd-cases.sh
ExecStart=touch /test/passed
StandardOutput=file:/test/output
END

# Without a service manager on the host, the container stays in the caller's cgroups.
options=(--quiet --directory "$work/system" --private-network --register=no --link-journal=no --console=pipe)
[ -d /run/systemd/system ] || options+=(--keep-unit)
timeout --kill-after=30 1800 systemd-nspawn "${options[@]}" --boot -- --unit=test.service \
  < /dev/null &> "$work/console" || true
cat "$work/system/test/output" || cat "$work/console"
[ -e "$work/system/test/passed" ]
