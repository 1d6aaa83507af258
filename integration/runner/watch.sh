#!/usr/bin/env bash
# Becomes a libtest binary that runs these tests: watch.sh BINARY TEST... > FILE
#
# A child process kills the binary once FILE has not grown for KELDA_TEST_TIMEOUT seconds, and names
# the tests that were running. libtest reads its other options from the environment.
set -euo pipefail
timeout=${KELDA_TEST_TIMEOUT:-600}
tests=("${@:2}")
[ -f /dev/stdout ] || { echo "watch.sh: the output must be a file" >&2; exit 2; }

# Each thread takes the next test in the order of the names, unless they are shuffled.
print_running() {
  local threads=${RUST_TEST_THREADS:-$(nproc)} finished
  [ -z "${RUST_TEST_SHUFFLE:-}" ] || threads=${#tests[@]}
  finished=$(sed -nE 's/^test ([^ ]+) .*\.\.\. (ok|FAILED|ignored).*/\1/p' "$output")
  printf '%s\n' "${tests[@]}" | LC_ALL=C sort | { grep -vxF "$finished" || true; } \
    | sed -n "1,${threads}s/.*/TIMEOUT & was still running/p"
}

watch() {
  local output=/proc/$BASHPID/fd/1 slice=$((timeout < 10 ? 1 : 10)) size=0 before silence=0
  # tail ends with the binary, or else timeout ends it.
  until timeout --foreground "$slice" tail --pid=$$ -s 0.1 -f /dev/null; do
    before=$size size=$(stat -Lc %s "$output")
    silence=$((size == before ? silence + slice : 0))
    if ((silence >= timeout)); then
      printf '\nTIMEOUT after %s s without output\n%s\n' "$timeout" "$(print_running)"
      # The harness binds the processes that it starts to this one.
      kill -KILL $$
      return
    fi
  done
}

exec < /dev/null 2>&1
watch &
# libtest accepts --report-time only with RUSTC_BOOTSTRAP.
RUSTC_BOOTSTRAP=1 exec "$1" -Zunstable-options --report-time --exact "${tests[@]}"
