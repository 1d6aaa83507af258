#!/usr/bin/env bash
# Packages a kelda binary as a tarball, a .deb, a wheel and an npm package, with checksums:
# build.sh BINARY DIRECTORY
# File times are those of the last commit, or SOURCE_DATE_EPOCH.
set -euo pipefail
umask 022
if [ $# -ne 2 ] || [ ! -x "$1" ]; then
  echo "usage: build.sh BINARY DIRECTORY, where BINARY is an executable kelda" >&2
  exit 2
fi
binary=$(realpath "$1")
mkdir -p "$2"
output=$(realpath "$2")
cd "$(dirname "$0")/../.."

version=$("$binary" version)
version=${version#kelda }
name=kelda-$version-linux-$(uname -m)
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
  strip -o "$kelda" "$binary"
  chmod 755 "$kelda"
  while read -r tool; do
    ln -s kelda "$prefix/bin/$tool"
    ln -s kelda "$prefix/bin/$tool.sh"
  done < broker/dist/kafka-tools.txt

  "$kelda" completions bash > "$share/bash-completion/completions/kelda"
  "$kelda" completions zsh > "$share/zsh/site-functions/_kelda"
  "$kelda" completions fish > "$share/fish/vendor_completions.d/kelda.fish"
  "$kelda" man "$share/man/man1"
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
  local cpu
  cpu=$(uname -m | sed 's/x86_64/x64/; s/aarch64/arm64/')
  stage_test_broker "$work/package" broker/dist/testing/node/{index.js,index.d.ts,package.json}
  sed -i -e "s/@VERSION@/$version/" -e "s/@CPU@/$cpu/" "$work/package/package.json"
  build_tarball package "kelda-testing-$version.tgz"
}

build_wheel() {
  local platform wheel
  platform=manylinux_${glibc/./_}_$(uname -m)
  [ -n "$glibc" ] || platform=linux_$(uname -m)
  stage_test_broker "$work/wheel" broker/dist/testing/python/*.py
  touch "$work/wheel/py.typed"
  wheel=$(python3 broker/dist/testing/wheel.py "$work/wheel" "${version/-/}" "$platform" "$output")
  files+=("$wheel")
}

# Moves the staged files.
build_deb() {
  local root=$work/deb architecture deb
  architecture=$(dpkg --print-architecture)
  deb=kelda_${version}_$architecture.deb

  install -Dm644 -t "$root/etc/kelda" docs/ops/server.properties
  mv "$prefix" "$root/usr"
  mv "$root"/usr/share/zsh/{site-functions,vendor-completions}
  sed -i 's|/usr/local/bin/|/usr/bin/|' "$root/usr/lib/systemd/system/kelda.service"
  ln -sf ../../common-licenses/Apache-2.0 "$root/usr/share/doc/kelda/LICENSE"
  install -m644 broker/dist/debian/copyright "$root/usr/share/doc/kelda"

  install -Dm755 -t "$root/DEBIAN" broker/dist/debian/{postinst,prerm,postrm}
  echo /etc/kelda/server.properties > "$root/DEBIAN/conffiles"
  (cd "$root" && find usr -type f | LC_ALL=C sort | xargs md5sum > DEBIAN/md5sums)
  sed -e "s/@VERSION@/${version/-/\~}/" -e "s/@ARCHITECTURE@/$architecture/" \
    -e "s/@GLIBC@/${glibc:-0}/" -e "s/@SIZE@/$(du -sk --apparent-size "$root/usr" | cut -f1)/" \
    broker/dist/debian/control > "$root/DEBIAN/control"
  find "$root" -exec touch -h -d "@$SOURCE_DATE_EPOCH" {} +
  dpkg-deb --root-owner-group --build "$root" "$output/$deb" > /dev/null
  files+=("$deb")
}

files=()
stage
glibc=$(readelf --version-info "$prefix/bin/kelda" | sed -n 's/.* GLIBC_\([0-9.]*\) .*/\1/p' | sort -V | tail -n 1)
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
