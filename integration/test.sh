#!/usr/bin/env bash
# Runs the tests: test.sh [ARGUMENTS of cargo test]. Without arguments it runs the whole workspace,
# two test binaries at a time; `test.sh --workspace` runs the same tests one binary at a time.
# Ends with the line "N passed, N failed, N skipped", and fails if a test failed or none ran.
set -euo pipefail
cd "$(dirname "$0")/.."

# The features of the whole workspace, so that nothing is built twice.
flags=(--locked --features "integration/live,integration/kafka")
# Single-node tests whose deadlines are far longer than their steps, so they can share the CPUs.
tolerant=" tools "
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT

# Runs the test binaries of a queue that no other worker has claimed: worker QUEUE NICENESS
worker() {
  local name manifest binary job start
  while IFS=$'\t' read -r name manifest binary; do
    job=$work/${binary##*/}
    mkdir "$job" 2> /dev/null || continue
    start=$SECONDS
    echo "     Running $name"
    (cd "${manifest%/*}" && CARGO_MANIFEST_DIR=$PWD nice -n "$2" "$binary") \
      < /dev/null > "$job.log" 2>&1 || echo "$name" >> "$work/failed"
    echo "    Finished $name in $((SECONDS - start)) s" >> "$job.log"
    flock "$work" cat "$job.log"
  done < "$work/$1"
}

run_cargo() {
  cargo test "${flags[@]}" --no-fail-fast "$@" 2>&1 | tee -a "$work/cargo.log" \
    || echo "cargo test $*" >> "$work/failed"
}

run_workspace() {
  local kind name rest queue
  cargo test "${flags[@]}" --workspace --no-run --message-format=json-render-diagnostics \
    | jq -r 'select(.executable and .profile.test)
        | [.target.kind[0], .target.name, .manifest_path, .executable] | @tsv' \
    | sort -r > "$work/binaries"
  wait "$downloads" || echo "test.sh: a download failed; the tests that need it will retry" >&2
  while IFS=$'\t' read -r kind name rest; do
    if [ "$kind" != test ]; then
      queue=unit
    elif [[ $tolerant == *" $name "* ]]; then
      queue=tolerant
    else
      queue=exclusive
    fi
    printf '%s\t%s\n' "$name" "$rest" >> "$work/$queue"
  done < "$work/binaries"
  # Pipelines instead of `&`, so that Ctrl-C reaches both workers. Unit tests use the CPU time
  # that the tests with real timeouts leave idle.
  { worker unit 10 >&3 | worker exclusive 0; } 3>&1
  { worker tolerant 0 >&3 | worker tolerant 0; } 3>&1
  run_cargo --workspace --doc
  export KELDA_TEST_CORES=3
  run_cargo --workspace --test protocol
  run_cargo --workspace --test faults --test tools --test clients -- kill_loop:: metrics:: \
    compat::java_4_4 compat::confluent_kafka compat::franz_go
}

integration/setup.sh faults clients
if [ $# -eq 0 ]; then
  integration/setup.sh downloads &
  downloads=$!
fi
if [ -z "${KELDA_BIN:-}" ]; then
  # Naming a test enables the features of the dev-dependencies. Without them, cargo would build
  # every crate once for this binary and again for the tests.
  KELDA_BIN=$(cargo build "${flags[@]}" --workspace --bin kelda --test tidy \
    --message-format=json-render-diagnostics \
    | jq -r 'select(.target.name == "kelda") | .executable // empty')
fi
KELDA_BIN=$(realpath "$KELDA_BIN")
export KELDA_BIN
if [ $# -eq 0 ]; then run_workspace; else run_cargo "$@"; fi

# libtest counts a test that returns early as passed; such a test prints one SKIPPED line.
touch "$work/failed"
sed 's/^/FAILED /' "$work/failed"
awk -v broken="$(wc -l < "$work/failed")" '
  /^test result: / { passed += $4; failed += $6; ignored += $8 }
  /^SKIPPED / { skipped++; print }
  END {
    if (failed < broken) failed = broken
    printf "%d passed, %d failed, %d skipped\n", passed - skipped, failed, skipped + ignored
    exit !(passed > 0 && failed == 0)
  }' "$work"/*.log
