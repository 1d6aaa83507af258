#!/usr/bin/env bash
# Builds DIRECTORY/release/kelda with profile-guided optimisation: see docs/development.md.
#
#   build.sh DIRECTORY [CARGO_BUILD_ARGUMENT...]    PGO_PORT is the first of train.sh's ports
#
# With PGO_GLIBC, portable.sh builds DIRECTORY/TARGET/release/kelda for that version of glibc.
set -euo pipefail
fail() { echo "build.sh: $1" >&2; exit 2; }
[ -n "${1:-}" ] || fail "usage: build.sh DIRECTORY [CARGO_BUILD_ARGUMENT...]"
here=$(dirname "$(realpath "$0")") target=$(realpath -m "$1") arguments=("${@:2}")
kelda=$target/release/kelda profiles=$target/profiles
read -ra cargo <<< "${CARGO:-cargo}"
compile=("${cargo[@]}" build --release) clean=("${cargo[@]}" clean --quiet --release)
if [ -n "${PGO_GLIBC:-}" ]; then
  triple=$(uname -m)-unknown-linux-gnu
  kelda=$target/$triple/release/kelda
  compile=("$here/../portable.sh" "$(uname -m)" "$PGO_GLIBC")
  clean+=(--target "$triple")
fi
cd "$here/../../.."

# The training starts only after a long build, so its conditions are checked first.
if [[ -n ${CARGO_BUILD_TARGET:-} || " ${arguments[*]}" == *" --target"* ]]; then
  fail "cannot build for another target, because the training runs the program"
fi
port=${PGO_PORT:-19192}
if ! [[ $port =~ ^[1-9][0-9]{0,4}$ ]] || ((port > 65530)); then fail "PGO_PORT must be a number from 1 to 65530"; fi
for ((used = port; used < port + 6; used++)); do
  if grep -qsE "$(printf ':%04X [0-9A-F:]+ 0A ' "$used")" /proc/net/tcp /proc/net/tcp6; then
    fail "port $used is in use: set PGO_PORT to the first of six free ports"
  fi
done

# The format of a profile depends on the compiler's version of LLVM.
llvm=$(rustc -vV | sed -n 's/^LLVM version: //p')
PATH=$(rustc --print target-libdir)/../bin:$PATH
if ! [[ $(llvm-profdata merge --version 2>&1) == *"LLVM version ${llvm%%.*}."* ]]; then
  fail "needs llvm-profdata ${llvm%%.*}: run \`rustup component add llvm-tools\`, or put it on PATH"
fi

# Only the crates whose code train.sh covers. The compiler would optimise others for size.
export PGO_PACKAGES='broker kelda-coordinator protocol-compat storage tokio'

# Bash handles a signal at once only while its child runs in the background.
run() {
  "$@" &
  wait $!
}

# Cargo does not see the wrapper's flag, so it must be told to compile those crates again.
build() {
  local packages
  read -ra packages <<< "$PGO_PACKAGES"
  "${clean[@]}" --target-dir "$target" "${packages[@]/#/--package=}"
  PGO_FLAG=$1 RUSTC_WRAPPER=$here/rustc.sh run "${compile[@]}" --target-dir "$target" \
    --config profile.release.package.kelda-coordinator.opt-level=3 "${arguments[@]}" --bin kelda
}

# A failed run must not leave the slow, instrumented program in the place of the result.
trap 'kill $(jobs -p) 2> /dev/null || true; wait; rm -f "$kelda"' EXIT
rm -rf "$profiles"
mkdir -p "$profiles"
build "-Cprofile-generate=$profiles"
echo "build.sh: running the training loads for about 90 seconds" >&2
run "$here/train.sh" "$kelda" "$profiles" "$port"
# A function that never ran is left out, so that it is compiled as usual instead of as cold code.
llvm-profdata merge --sparse --output "$profiles/kelda.profdata" "$profiles"/*.profraw
build "-Cprofile-use=$profiles/kelda.profdata"
trap - EXIT
echo "build.sh: built $kelda" >&2
