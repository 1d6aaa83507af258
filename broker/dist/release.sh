#!/usr/bin/env bash
# The steps of a release: see docs/releasing.md. DIRECTORY has a subdirectory for each architecture.
#
#   release.sh check TAG                            fails unless the version and the changelog match the tag
#   release.sh package ARCH GLIBC BINARY DIRECTORY  writes the packages to DIRECTORY/ARCH
#   release.sh image ARCH DIRECTORY                 builds the image kelda:VERSION-ARCH from the tarball
#   release.sh collect DIRECTORY                    copies all packages to DIRECTORY/all, and writes DIRECTORY/notes.md
#   release.sh push REPOSITORY                      pushes both images, and REPOSITORY:VERSION for both
set -euo pipefail
shopt -s inherit_errexit
root=$(realpath "$(dirname "$0")/../..")
version=$(sed -n 's/^version = "\(.*\)"$/\1/p' "$root/Cargo.toml")
declare -A docker_architectures=([x86_64]=amd64 [aarch64]=arm64)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

fail() { echo "release.sh: $1" >&2; exit 2; }

check_architecture() { [[ $1 = x86_64 || $1 = aarch64 ]] || fail "the architecture must be x86_64 or aarch64, not '$1'"; }

# The changelog's section for this version.
notes() { awk -v heading="## $version" '/^## / { is_wanted = $0 == heading; next } is_wanted' "$root/CHANGELOG.md"; }

# check_packages ARCH DIRECTORY: the directory has the four packages of this version, undamaged.
check_packages() {
  [ -e "$2/kelda-$version-linux-$1.tar.gz" ] || fail "there is no tarball of Kelda $version for $1"
  [ "$(wc -l < "$2/SHA256SUMS")" -eq 4 ] || fail "a package for $1 is missing: a release needs python3 and dpkg-deb"
  (cd "$2" && sha256sum --check --quiet SHA256SUMS)
}

# check_image ARCH: the classic builder takes a local base image of any architecture.
check_image() {
  local found
  found=$(docker image inspect --format '{{.Architecture}}' "kelda:$version-$1")
  [ "$found" = "${docker_architectures[$1]}" ] || fail "the image kelda:$version-$1 is for $found"
}

check() {
  local field
  [ "$1" = "v$version" ] || fail "the tag is $1, but Cargo.toml has the version $version"
  for field in version appVersion; do
    [ "$(sed -n "s/^$field: //p" "$root/docker/helm/kelda/Chart.yaml" | tr -d '"')" = "$version" ] \
      || fail "the chart's $field is not $version"
  done
  [ -n "$(notes)" ] || fail "CHANGELOG.md has no section '## $version'"
  if grep -qx '## Unreleased' "$root/CHANGELOG.md"; then fail "CHANGELOG.md still has the section '## Unreleased'"; fi
}

package() {
  check_architecture "$1"
  "$root/broker/dist/build.sh" --glibc "$2" "$3" "$work/$1" > /dev/null
  check_packages "$1" "$work/$1"
  # Packages of an earlier version must not reach the release.
  rm -rf "${4:?}/$1"
  mkdir -p "$4"
  mv "$work/$1" "$4"
  du -h "$4/$1"/kelda*
}

image() {
  check_architecture "$1"
  check_packages "$1" "$2/$1"
  cp "$2/$1/kelda-$version-linux-$1.tar.gz" "$work"
  tar -C "$root" -c Dockerfile docker/etc broker/dist/kafka-tools.txt | tar -C "$work" -xp
  docker build --platform "linux/${docker_architectures[$1]}" --build-arg "RELEASE=$version" --tag "kelda:$version-$1" "$work"
  check_image "$1"
}

collect() {
  local architecture
  rm -rf "${1:?}/all"
  for architecture in x86_64 aarch64; do check_packages "$architecture" "$1/$architecture"; done
  mkdir "$1/all"
  cp "$1"/{x86_64,aarch64}/kelda* "$1/all"
  cat "$1"/{x86_64,aarch64}/SHA256SUMS > "$1/all/SHA256SUMS"
  (cd "$1/all" && sha256sum --check --quiet SHA256SUMS)
  notes > "$1/notes.md"
}

push() {
  local architecture images=()
  for architecture in x86_64 aarch64; do check_image "$architecture"; done
  for architecture in x86_64 aarch64; do
    images+=("$1:$version-$architecture")
    docker tag "kelda:$version-$architecture" "${images[-1]}"
    docker push "${images[-1]}"
  done
  docker manifest create "$1:$version" "${images[@]}"
  docker manifest push --purge "$1:$version"
}

case ${1:-}/$# in
  check/2 | package/5 | image/3 | collect/2 | push/2) "$@" ;;
  *) sed -n '2,8s/^# \?//p' "$0" >&2; exit 2 ;;
esac
