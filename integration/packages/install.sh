#!/usr/bin/env bash
# Installs Kelda outside the checkout as docs/install.md describes, and runs a broker for kcat.
#
#   install.sh tarball DIRECTORY    the tarball that `make dist` wrote to DIRECTORY
#   install.sh deb DIRECTORY        the .deb, on a throwaway overlay of this system; needs root
#   install.sh debian-11 DIRECTORY  the same on Debian 11, which debootstrap installs once; needs root
#   install.sh git URL              a release build of the repository's last commit
set -Eeuo pipefail
shopt -s inherit_errexit
here=$(dirname "$(realpath "$0")")
trap 'echo "install.sh: line $LINENO failed: $BASH_COMMAND" >&2' ERR

# has_files PREFIX
has_files() {
  local tool
  while read -r tool; do
    "$1/bin/$tool" --help | grep "Usage: $tool" > /dev/null
    [ "$(readlink "$1/bin/$tool.sh")" = kelda ]
  done < "$here/../../broker/dist/kafka-tools.txt"
  [ -z "$(readelf --sections "$1/bin/kelda" | sed -n '/\.symtab\|\.debug_info/p')" ]
  # Full RELRO, which .cargo/config.toml requests in two parts.
  [ "$(readelf --wide --segments --dynamic "$1/bin/kelda" | grep -c 'GNU_RELRO\|BIND_NOW')" -eq 2 ]
  bash -c "source '$1/share/bash-completion/completions/kelda'; complete -p kelda" > /dev/null
  grep -q '^#compdef kelda' "$1"/share/zsh/*/_kelda
  grep -q '^complete -c kelda' "$1/share/fish/vendor_completions.d/kelda.fish"
  zgrep -qF 'kelda\-serve(1)' "$1/share/man/man1/kelda.1.gz"
  zgrep -q partitions "$1/share/man/man1/kelda-topic-create.1.gz"
  find "$1/share/doc/kelda" -name '*.md' -print0 | xargs -0 python3 "$here/links.py"
}

# serves PREFIX ARGUMENTS...
serves() {
  local records
  records=$(PATH=$1/bin:$PATH "$here/isolated.sh" "$here/smoke.sh" "$1/bin/kelda" serve "${@:2}")
  [ "$records" = hello ]
}

tarball() {
  (cd "$1" && sha256sum --check --quiet SHA256SUMS)
  tar -xf "$1/$(grep -o 'kelda-.*\.tar\.gz$' "$1/SHA256SUMS")" --strip-components=1
  has_files "$PWD"
  serves "$PWD" share/doc/kelda/docs/ops/server.properties --override log.dirs=data
}

from_git() {
  # In a shared CARGO_TARGET_DIR, cargo would take an older build of the checkout for this commit.
  "${CARGO:-cargo}" install --locked --git "$1" broker --root "$PWD" --target-dir target
  [ "$(ls bin)" = kelda ]
  serves "$PWD"
}

# Prints the root directory of a minimal Debian 11, which has glibc 2.31.
debian_11() {
  local system=${KELDA_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/kelda}/debian-11
  if [ ! -e "$system/complete" ]; then
    rm -rf --one-file-system "$system"
    PATH=$PATH:/usr/sbin unshare --mount debootstrap --variant=minbase --include=kafkacat,systemd bullseye "$system" >&2
    ln -s kafkacat "$system/usr/bin/kcat"
    echo '127.0.0.1 localhost' > "$system/etc/hosts"
    touch "$system/complete"
  fi
  echo "$system"
}

# Runs in its own mount namespace. Every change to the system goes to a tmpfs: deb DIRECTORY SYSTEM
deb() {
  local unit=root/usr/lib/systemd/system/kelda.service user command
  mkdir layers root
  mount -t tmpfs tmpfs layers
  mkdir layers/{upper,work}
  mount -t overlay overlay -o "lowerdir=$2,upperdir=$PWD/layers/upper,workdir=$PWD/layers/work" root
  mount -t proc proc root/proc
  mount --rbind /dev root/dev
  # Hides the host's systemd from the package's scripts.
  mount -t tmpfs tmpfs root/run
  cp "$1/$(grep -o 'kelda_.*\.deb$' "$1/SHA256SUMS")" root/run/kelda.deb
  cp "$here/smoke.sh" root/run
  inside() { chroot root env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin "$@"; }
  # Minimal systems exclude manual pages.
  install_package() { inside dpkg --path-include='*' --install /run/kelda.deb; }
  rm -rf root/var/lib/kelda
  # Otherwise dpkg would index every manual page of the system.
  rm -f root/var/lib/man-db/auto-update

  install_package
  has_files "$(realpath root/usr)"
  [ -z "$(inside dpkg --verify kelda)" ]
  [ "$(inside stat -c '%U:%G %a' /etc/kelda /var/lib/kelda /var/log/kelda | xargs)" = 'root:kelda 750 kelda:kelda 750 kelda:kelda 750' ]
  # Debian 11's systemd-analyze does not start without control groups.
  if [ "$2" = / ]; then [ -z "$(inside systemd-analyze verify kelda.service 2>&1 | sed -n /kelda/p)" ]; fi
  user=$(sed -n 's/^User=//p' "$unit")
  read -ra command < <(sed -n 's/^ExecStart=//p' "$unit")
  run_unit() { inside /run/smoke.sh setpriv --reuid "$user" --regid "$user" --init-groups "${command[@]}"; }
  [ "$(run_unit)" = hello ]

  # An upgrade keeps edited settings.
  echo num.partitions=1 >> root/etc/kelda/server.properties
  install_package
  [ "$(tail -n 1 root/etc/kelda/server.properties)" = num.partitions=1 ]

  # `kelda health` finds the admin listener in the package's settings.
  echo kelda.admin.listener=localhost:9414 >> root/etc/kelda/server.properties
  [ "$(run_unit)" = $'hello\nhello' ]

  # A purge keeps the data and says so. The next installation serves the earlier records too.
  inside dpkg --purge kelda | grep 'data was kept in /var/lib/kelda'
  [ ! -e root/usr/bin/kelda ]
  [ ! -e root/etc/kelda ]
  install_package
  [ "$(run_unit)" = $'hello\nhello\nhello' ]
}

if [ "${1:-}" = deb-isolated ]; then
  deb "$2" "$3"
  exit
fi
[ -d "${2:-}" ] && set -- "$1" "$(realpath "$2")"
work=$(mktemp -d -t kelda-install.XXXXXX)
trap 'rm -rf --one-file-system "$work"' EXIT
cd "$work"
case ${1:-} in
  tarball) tarball "$2" ;;
  deb) "$here/isolated.sh" "$here/install.sh" deb-isolated "$2" / ;;
  debian-11) system=$(debian_11); "$here/isolated.sh" "$here/install.sh" deb-isolated "$2" "$system" ;;
  git) from_git "$2" ;;
  *) echo "usage: install.sh tarball|deb|debian-11 DIRECTORY, or install.sh git URL" >&2; exit 2 ;;
esac
echo "install.sh: $1 passed"
