#!/usr/bin/env bash
# Runs tests of one libtest binary: watch.sh BINARY TEST...
#
# Kills the binary once it has printed nothing for KELDA_TEST_TIMEOUT seconds, and names the tests
# that were running. libtest reads its other options from the environment.
set -euo pipefail
timeout=${KELDA_TEST_TIMEOUT:-600}
declare -A finished

# libtest accepts --report-time only with RUSTC_BOOTSTRAP.
exec 3< <(RUSTC_BOOTSTRAP=1 exec "$1" -Zunstable-options --report-time --exact "${@:2}" < /dev/null 2>&1)
pid=$!
until IFS= read -r -t "$timeout" -u 3 line; status=$?; ((status > 0)); do
  printf '%s\n' "$line"
  if [[ $line =~ ^test\ ([^ ]+)\ .*\.\.\.\  ]]; then finished[${BASH_REMATCH[1]}]=1; fi
done
[ -z "$line" ] || printf '%s\n' "$line"
if ((status <= 128)); then
  wait "$pid"
  exit
fi

# The harness binds its brokers to the test process, so they end with it.
kill -KILL "$pid" 2> /dev/null || true
# Each thread takes the next test in the order of the names, unless they are shuffled.
threads=${RUST_TEST_THREADS:-$(nproc)}
[ -z "${RUST_TEST_SHUFFLE:-}" ] || threads=$#
for test in $(printf '%s\n' "${@:2}" | LC_ALL=C sort); do
  if [ -z "${finished[$test]:-}" ] && ((threads-- > 0)); then
    echo "TIMEOUT $test was still running after $timeout s without output"
  fi
done
exit 124
