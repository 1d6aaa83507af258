#!/usr/bin/env bash
# Tests the packages that `make dist-portable` wrote to DIRECTORY/ARCH. Further options go to pytest.
#
#   platforms.sh packages DIRECTORY ARCH  one architecture; on its own hardware also installs each package, as root
#   platforms.sh mixed DIRECTORY          both architectures together
set -euo pipefail
shopt -s inherit_errexit
here=$(dirname "$(realpath "$0")")
cache=${KELDA_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/kelda}
case ${1:-}/${3:-} in
  packages/x86_64 | packages/aarch64) architectures=("$3") tests=(test_files.py test_clients.py) options=("${@:4}") ;;
  mixed/*) architectures=(x86_64 aarch64) tests=(test_mixed.py) options=("${@:3}") ;;
  *) echo "usage: platforms.sh packages DIRECTORY x86_64|aarch64, or platforms.sh mixed DIRECTORY" >&2; exit 2 ;;
esac
for architecture in "${architectures[@]}"; do
  [ -e "${2:-}/$architecture/SHA256SUMS" ] || { echo "platforms.sh: first run: make dist-portable ARCH=$architecture" >&2; exit 2; }
done
packages=$(realpath "$2")

clients=("$("$here/../compat/compat.sh" --installed python)"/venv/lib/*/site-packages)
tools=$("$here/python-tools.sh")
work=$(mktemp -d -t kelda-platforms.XXXXXX)
trap 'rm -rf "$work"' EXIT
PLATFORM_PACKAGES=$packages PLATFORM_ARCHITECTURES=${architectures[*]} PLATFORM_GLIBC=$cache/glibc-2.17 \
  PYTHONPATH=${clients[0]} PYTHONDONTWRITEBYTECODE=1 "$here/isolated.sh" "$tools/bin/pytest" --verbose \
  -p no:cacheprovider --basetemp "$work/tests" "${options[@]}" "${tests[@]/#/$here/platforms/}"

if [ "$1" = packages ] && [ "$3" = "$(uname -m)" ]; then
  for kind in tarball deb debian-11; do "$here/install.sh" "$kind" "$packages/$3"; done
  "$here/manual.sh" test-broker "$packages/$3"
fi
