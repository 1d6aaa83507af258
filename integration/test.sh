#!/usr/bin/env bash
# Runs the tests.
#
#   test.sh                 all tests, as concurrent jobs (see README.md)
#   test.sh --unit          the tests that need no Java and no broker process
#   test.sh ARGUMENTS...    `cargo test ARGUMENTS...`, one binary at a time
#
# KELDA_TEST_JOBS is a regular expression that selects jobs by name, such as '^protocol/'.
# KELDA_TEST_REPEAT is a number of seconds for which each job then repeats its short tests.
# Ends with the line "N passed, N failed, N skipped", and fails if a test failed or none ran.
set -euo pipefail
cd "$(dirname "$0")/.."

# The features of the whole workspace, so that nothing is built twice.
flags=(--locked --features "integration/live,integration/kafka")
# A job is one module of an integration binary, named BINARY/MODULE, or one binary of unit tests.
# In these binaries, a job is a module of the second level, named BINARY/GROUP/MODULE.
grouped='^security$'
# These jobs keep the CPUs busy. The other integration jobs mostly wait.
busy='^(balance/cycle$|console/tour$|clients/|cluster/settings$|interop/|migration/|packages/|schemas/clients$|tiered/'
busy+='|security/(clients/|(apis/comparison|authorization/kafka|listeners/cluster)$)'
busy+='|security/(providers/brokers|tls/(init|java|stores))$'
busy+='|tools/(kafka_tools|cli)$|faults/hostile_load$)'
# These jobs need a minimum throughput, sub-second sessions or steady free disk space.
# No busy job runs beside them.
sensitive='^(cluster/replication|protocol/(classic|limits|quotas))$'
# These jobs start first, so that the run does not end with one long job.
long='^(broker|clients/(compat|streams)|tools/kafka_tools|faults/matrix|migration/rolling|cluster/chaos'
long+='|tiered/restore)$'
# These tests run a second time, on brokers with three cores.
three_cores='^(protocol/|faults/kill_loop::|tools/metrics::'
three_cores+='|clients/compat::(java_4_4|confluent_kafka|franz_go)$)'
only_three_cores='^faults/kill_loop::kafkas_own_clients'

# Property tests draw new cases only on request, so that one commit has one result.
[ -n "${KELDA_TEST_REPEAT:-}" ] || export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}

work=$(mktemp -d -t kelda-tests.XXXXXX)
mkdir "$work/tmp"
# Some tests run commands as another user.
chmod go+x "$work"
touch "$work"/{failed,cargo.log,unit,busy,waiting,sensitive}
# Failure messages name files in this directory.
trap '[ -s "$work/failed" ] || rm -rf --one-file-system "$work"' EXIT

# enqueue QUEUE NAME CORES MANIFEST BINARY TEST...
enqueue() {
  local rank=2
  [[ $# -gt 5 && $2 =~ ${KELDA_TEST_JOBS:-.} ]] || return 0
  if [[ $2 =~ $long ]]; then rank=1; fi
  (IFS=$'\t'; echo "$rank$IFS${*:2}") >> "$work/$1"
}

# Splits a test binary into jobs: plan KIND NAME MANIFEST BINARY
plan() {
  local kind=$1 name=$2 depth=1 all module test tests again queue
  shift 2
  "$2" --list > "$work/list"
  mapfile -t all < <(sed -n 's/: test$//p' "$work/list")
  if [[ $kind != test || $name = tidy || $1 != */integration/Cargo.toml ]]; then
    enqueue unit "$name" 1 "$@" "${all[@]}"
    return
  fi
  if [[ $name =~ $grouped ]]; then depth=2; fi
  for module in $(printf '%s\n' "${all[@]//:://}" | cut -d / -f "1-$depth" | sort -u); do
    tests=() again=() queue=waiting
    for test in "${all[@]}"; do
      [[ ${test//:://}/ = "$module"/* ]] || continue
      [[ $name/$test =~ $only_three_cores ]] || tests+=("$test")
      if [[ $name/$test =~ $three_cores ]]; then again+=("$test"); fi
    done
    if [[ $name/$module =~ $busy ]]; then queue=busy; fi
    if [[ $name/$module =~ $sensitive ]]; then queue=sensitive; fi
    enqueue "$queue" "$name/$module" "${KELDA_TEST_CORES:-1}" "$@" "${tests[@]}"
    enqueue "$queue" "$name/$module@3" 3 "$@" "${again[@]}"
  done
}

# Builds test binaries and fills the queues: plan_all TARGET-OPTIONS...
plan_all() {
  local target
  cargo test "${flags[@]}" --workspace "$@" --no-run --message-format=json-render-diagnostics \
    | jq -r 'select(.executable and .profile.test)
        | [.target.kind[0], .target.name, .manifest_path, .executable] | @tsv' > "$work/binaries"
  while IFS=$'\t' read -ra target; do plan "${target[@]}"; done < "$work/binaries"
}

# run_job NAME CORES MANIFEST BINARY TEST...
run_job() (
  cd "${3%/*}"
  # libtest accepts --report-time only with RUSTC_BOOTSTRAP.
  CARGO_MANIFEST_DIR=$PWD KELDA_TEST_CORES=$2 TMPDIR=$work/tmp RUSTC_BOOTSTRAP=1 \
    "$4" -Zunstable-options --report-time --exact "${@:5}" < /dev/null
)

# Repeats the tests that passed within half a second, and prints the first round that fails.
# repeat_job CLAIM NAME CORES MANIFEST BINARY
repeat_job() {
  local end=$((SECONDS + ${KELDA_TEST_REPEAT:-0})) rounds short
  mapfile -t short < <(sed -n 's/^test \([^ ]*\) .* ok <0\.[0-4][0-9]*s>$/\1/p' "$1.log")
  for ((rounds = 0; ${#short[@]} > 0 && SECONDS < end; rounds++)); do
    run_job "${@:2}" --shuffle --test-threads 8 "${short[@]}" > "$1/round" 2>&1 \
      || { cat "$1/round"; return 1; }
  done
  ((rounds == 0)) || echo "    Repeated ${#short[@]} tests $rounds times"
}

# Runs the jobs that no other worker has claimed: worker QUEUE...
worker() {
  local queue job name claim
  for queue in "$@"; do
    while IFS=$'\t' read -ra job; do
      name=${job[1]} claim=$work/${job[1]//\//-}-${job[4]##*/}
      mkdir "$claim" 2> /dev/null || continue
      echo "     Running $name"
      TIMEFORMAT="    Finished $name in %0R s, %P%% CPU"
      {
        time { run_job "${job[@]:1}" && repeat_job "$claim" "${job[@]:1:4}"; }
      } > "$claim.log" 2>&1 || echo "$name" >> "$work/failed"
      flock "$work" cat "$claim.log"
    done < <(sort "$work/$queue")
  done >&3
}

run_cargo() {
  cargo test "${flags[@]}" --no-fail-fast "$@" 2>&1 | tee -a "$work/cargo.log" \
    || echo "cargo test $*" >> "$work/failed"
}

build_kelda() {
  if [ -z "${KELDA_BIN:-}" ]; then
    # Naming a test enables the features of the dev-dependencies. Without them, cargo would build
    # every crate once for this binary and again for the tests.
    KELDA_BIN=$(cargo build "${flags[@]}" --workspace --bin kelda --test tidy \
      --message-format=json-render-diagnostics \
      | jq -r 'select(.target.name == "kelda") | .executable // empty')
  fi
  KELDA_BIN=$(realpath "$KELDA_BIN")
  export KELDA_BIN
}

# Prints the largest of the lines "SECONDS TEXT" on standard input: top TITLE
top() {
  echo "$1:"
  sort -rn | awk 'NR <= 20 { seconds = $1; $1 = ""; printf "%6.0f s %s\n", seconds, $0 }'
}

print_times() {
  sed -n 's/^test \([^ ]*\) .*<\([0-9.]*\)s>$/\2 \1/p' "$work"/*.log | top "Slowest tests"
  sed -n 's/^    Finished \([^ ]*\) in \([0-9]*\) s, /\2 \1 /p' "$work"/*.log > "$work/times"
  top "Slowest jobs" < "$work/times"
  awk '{ sub("/.*", "", $2); sum[$2] += $1 } END { for (name in sum) print sum[name], name }' \
    "$work/times" | top "Job time per binary"
  echo "Total: $SECONDS s"
}

# The workers form pipelines instead of running with `&`, so that Ctrl-C reaches all of them.
case ${1:-} in
  --unit)
    integration/setup.sh runner
    plan_all --lib --test tidy --test released_api
    { worker unit | worker unit; } 3>&1
    print_times
    ;;
  "")
    integration/setup.sh runner faults clients packages
    integration/setup.sh downloads &
    downloads=$!
    build_kelda
    plan_all
    wait "$downloads" || echo "test.sh: a download failed; the tests that need it will retry" >&2
    { worker sensitive | worker sensitive; } 3>&1
    # One busy job uses the CPU time that two waiting jobs leave idle.
    { worker busy unit | worker waiting busy unit | worker waiting unit; } 3>&1
    [ -n "${KELDA_TEST_JOBS:-}" ] || run_cargo --workspace --doc
    print_times
    ;;
  *)
    integration/setup.sh runner faults clients
    build_kelda
    run_cargo "$@"
    ;;
esac

# libtest counts a test that returns early as passed; such a test prints one SKIPPED line.
if [ -n "${CI:-}" ]; then
  sed -n -e '/^SKIPPED /p' -e 's/^test \(.*\) \.\.\. ignored.*/SKIPPED \1: ignored/p' "$work"/*.log \
    | grep -vEf <(grep '^[^#]' .ci/allowed-skips) \
    | sed 's|^SKIPPED|skip not in .ci/allowed-skips:|' >> "$work/failed" || true
fi
# A CI server may keep only the end of the output.
grep -alZ '^test result: FAILED' "$work"/*.log \
  | xargs -0r grep -ahE -m 3 -A 4 "^(thread '.* panicked at |Error: )" | cut -c -400 || true
sed 's/^/FAILED /' "$work/failed"
[ ! -s "$work/failed" ] || echo "The logs are in $work"
awk -v broken="$(wc -l < "$work/failed")" '
  /^test result: / { passed += $4; failed += $6; ignored += $8 }
  /^SKIPPED / { skipped++; print }
  END {
    if (failed < broken) failed = broken
    printf "%d passed, %d failed, %d skipped\n", passed - skipped, failed, skipped + ignored
    exit !(passed > 0 && failed == 0)
  }' "$work"/*.log
