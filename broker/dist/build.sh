#!/usr/bin/env bash
# Packages a kelda binary as a tarball, a .deb, a wheel and an npm package, with checksums:
# build.sh [--glibc VERSION] BINARY DIRECTORY
# The packages state the architecture and the libraries that the binary names. `--glibc` refuses a
# binary that needs a newer glibc, or any other library. A binary for another architecture runs
# under qemu-user, to print its version, completions and manual pages.
# File times are those of the last commit, or SOURCE_DATE_EPOCH.
set -euo pipefail
umask 022
# readelf translates its output.
export LC_ALL=C
fail() { echo "build.sh: $1" >&2; exit 2; }
usage="usage: build.sh [--glibc VERSION] BINARY DIRECTORY, where BINARY is an executable kelda"
glibc_limit=
if [ "${1:-}" = --glibc ]; then
  [[ ${2:-} =~ ^2\.[0-9]+$ ]] || fail "--glibc needs a version such as 2.17"
  glibc_limit=$2
  shift 2
fi
[[ $# -eq 2 && -f $1 && -x $1 ]] || fail "$usage"
binary=$(realpath "$1")

machine_of() { readelf --file-header "$1" | sed -n 's/^ *Machine: *//p'; }

# Sets the architecture's names for the kernel, Debian and npm, and the programs that handle the binary.
read_architecture() {
  local machine
  machine=$(machine_of "$binary") || fail "$binary is not an ELF file"
  case $machine in
    *X86-64) architecture=x86_64 debian_architecture=amd64 npm_cpu=x64 ;;
    AArch64) architecture=aarch64 debian_architecture=arm64 npm_cpu=arm64 ;;
    "$(machine_of "$BASH")") architecture=$(uname -m) debian_architecture='' npm_cpu=$architecture ;;
    *) fail "cannot package a cross build for $machine" ;;
  esac
  emulator=() strip=strip
  [ "$architecture" != "$(uname -m)" ] || return 0
  emulator=("qemu-$architecture" -L "${QEMU_LD_PREFIX:-/usr/$architecture-linux-gnu}")
  strip=${architecture/_/-}-linux-gnu-strip
  if ! command -v "${emulator[0]}" > /dev/null || [ ! -d "${emulator[2]}" ]; then
    fail "a binary for $architecture needs ${emulator[0]} and ${emulator[2]}; on Debian: apt-get install qemu-user libc6-$debian_architecture-cross"
  fi
}

# Sets the oldest glibc that loads the binary, which is empty without glibc, and the other libraries.
read_libraries() {
  # Packed relocations have a version name without a number.
  glibc=$(readelf --version-info "$binary" | sed 's/GLIBC_ABI_DT_RELR/GLIBC_2.36/' \
    | sed -n 's/.* GLIBC_\([0-9.]*\) .*/\1/p' | sort -V | tail -n 1)
  libraries=$(readelf --dynamic "$binary" | sed -n 's/.*(NEEDED).*\[\(.*\)\]/\1/p' \
    | sed -E '/^(lib(c|m|dl|rt|pthread|resolv|util)|ld-linux[^.]*)\.so\./d' | xargs)
  [ -n "$glibc_limit" ] || return 0
  printf '%s\n' "$glibc" "$glibc_limit" | sort -CV || fail "$binary needs glibc $glibc, but the limit is $glibc_limit"
  [ -z "$libraries" ] || fail "$binary needs $libraries besides glibc"
}

run_kelda() { "${emulator[@]}" "$binary" "$@"; }

read_architecture
read_libraries
mkdir -p "$2"
output=$(realpath "$2")
cd "$(dirname "$0")/../.."

version=$(run_kelda version)
version=${version#kelda }
# A build between releases adds its commit, which the names of packages omit.
version=${version%%+*}
name=kelda-$version-linux-$architecture
: "${SOURCE_DATE_EPOCH:=$(git log -1 --format=%ct 2> /dev/null || date +%s)}"
export SOURCE_DATE_EPOCH
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
# The files below the installation prefix: /usr/local for the tarball, /usr for the .deb.
prefix=$work/$name

# Stages a file of the manual, and every file that it links to: stage_document PATH
stage_document() {
  local staged=$prefix/share/doc/kelda/$1 link
  [[ -f $1 && ! -e $staged ]] || return 0
  install -Dm644 "$1" "$staged"
  [[ $1 = *.md ]] || return 0
  while read -r link; do
    stage_document "$(realpath -ms --relative-to=. "$(dirname "$1")/${link:2:-1}")"
  done < <(grep -oE '\]\([^)#:]+[)#]' "$1")
}

stage() {
  local kelda=$prefix/bin/kelda share=$prefix/share tool file
  mkdir -p "$prefix/bin" "$share"/{bash-completion/completions,zsh/site-functions,fish/vendor_completions.d}
  if [[ $(readelf --sections "$binary") = *.symtab* ]]; then
    "$strip" -o "$kelda" "$binary"
  else
    cp "$binary" "$kelda"
  fi
  chmod 755 "$kelda"
  while read -r tool; do
    ln -s kelda "$prefix/bin/$tool"
    ln -s kelda "$prefix/bin/$tool.sh"
  done < broker/dist/kafka-tools.txt

  run_kelda completions bash > "$share/bash-completion/completions/kelda"
  run_kelda completions zsh > "$share/zsh/site-functions/_kelda"
  run_kelda completions fish > "$share/fish/vendor_completions.d/kelda.fish"
  run_kelda man "$share/man/man1"
  gzip -9n "$share"/man/man1/*

  install -Dm644 -t "$prefix/lib/systemd/system" docs/ops/kelda.service
  for file in README.md docs/*.md docs/ops/*; do stage_document "$file"; done
}

# build_tarball DIRECTORY FILE, for a directory in $work
build_tarball() {
  tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" \
    -c "$1" | gzip -n > "$output/$2"
  files+=("$2")
}

# Stages what both packages of the test broker have: stage_test_broker DIRECTORY FILE...
stage_test_broker() {
  install -Dm644 -t "$1" LICENSE broker/dist/testing/supervise.sh "${@:2}"
  ln "$prefix/bin/kelda" "$1"
}

build_npm() {
  # A release has the files of both architectures in one directory.
  local suffix=-$npm_cpu
  stage_test_broker "$work/package" broker/dist/testing/node/{index.js,index.d.ts,package.json}
  sed -i -e "s/@VERSION@/$version/" -e "s/@CPU@/$npm_cpu/" "$work/package/package.json"
  build_tarball package "kelda-testing-$version${suffix#-x64}.tgz"
}

build_wheel() {
  local platform wheel
  platform=manylinux_${glibc/./_}_$architecture
  [ -n "$glibc" ] || platform=linux_$architecture
  stage_test_broker "$work/wheel" broker/dist/testing/python/*.py
  touch "$work/wheel/py.typed"
  wheel=$(python3 broker/dist/testing/wheel.py "$work/wheel" "${version/-/}" "$platform" "$output")
  files+=("$wheel")
}

# Moves the staged files.
build_deb() {
  local root=$work/deb depends="libc6 (>= ${glibc:-0})" deb
  : "${debian_architecture:=$(dpkg --print-architecture)}"
  deb=kelda_${version}_$debian_architecture.deb
  [[ $libraries != *libgcc_s.* ]] || depends+=", libgcc-s1"

  install -Dm644 -t "$root/etc/kelda" docs/ops/server.properties
  install -Dm644 docs/ops/kelda.logrotate "$root/etc/logrotate.d/kelda"
  mv "$prefix" "$root/usr"
  mv "$root"/usr/share/zsh/{site-functions,vendor-completions}
  sed -i 's|/usr/local/bin/|/usr/bin/|' "$root/usr/lib/systemd/system/kelda.service"
  ln -sf ../../common-licenses/Apache-2.0 "$root/usr/share/doc/kelda/LICENSE"
  install -m644 broker/dist/debian/copyright "$root/usr/share/doc/kelda"

  install -Dm755 -t "$root/DEBIAN" broker/dist/debian/{postinst,prerm,postrm}
  printf '%s\n' /etc/kelda/server.properties /etc/logrotate.d/kelda > "$root/DEBIAN/conffiles"
  (cd "$root" && find usr -type f | sort | xargs md5sum > DEBIAN/md5sums)
  sed -e "s/@VERSION@/${version/-/\~}/" -e "s/@ARCHITECTURE@/$debian_architecture/" \
    -e "s/@LIBRARIES@/$depends/" -e "s/@SIZE@/$(du -sk --apparent-size "$root/usr" | cut -f1)/" \
    broker/dist/debian/control > "$root/DEBIAN/control"
  find "$root" -exec touch -h -d "@$SOURCE_DATE_EPOCH" {} +
  # Ubuntu's default is zstd, which Debian 11 cannot read. Older versions of dpkg also need gzip for the control files.
  dpkg-deb -Z"${DPKG_DEB_COMPRESSOR_TYPE:-xz}" --no-uniform-compression --root-owner-group \
    --build "$root" "$output/$deb" > /dev/null
  files+=("$deb")
}

files=()
stage
build_tarball "$name" "$name.tar.gz"
build_npm
if command -v python3 > /dev/null; then
  build_wheel
else
  echo "build.sh: python3 is not installed, so there is no wheel" >&2
fi
if command -v dpkg-deb > /dev/null; then
  build_deb
else
  echo "build.sh: dpkg-deb is not installed, so there is no .deb" >&2
fi
cd "$output"
sha256sum "${files[@]}" > SHA256SUMS
du -h "${files[@]/#/$output/}"
