#!/usr/bin/env bash
# Runs the tests.
#
#   test.sh                 the main jobs, which need no root and no system package (see README.md)
#   test.sh --quick         those of them that are short, and need no download
#   test.sh --unit          the jobs that start no broker process
#   test.sh --list          prints the names of the jobs that `test.sh` would run
#   test.sh --setup         installs what those jobs need, and runs nothing
#   test.sh ARGUMENTS...    `cargo test ARGUMENTS...`, one binary at a time
#
# KELDA_TEST_JOBS is a regular expression that selects from all jobs by name, such as '^protocol/'.
# Only with it does this script install system packages.
# KELDA_TEST_OMIT is a regular expression for the jobs to leave out of any selection.
# KELDA_TEST_REPEAT is a number of seconds for which each job then repeats its short tests.
# KELDA_TEST_TIMEOUT is the number of seconds that a job may run without output.
# KELDA_TEST_BESIDE is a command that gets the CPU time that the jobs leave idle, and must succeed.
# Ends with the line "N passed, N failed, N skipped", and fails if a test failed or none ran.
set -euo pipefail
cd "$(dirname "$0")/.."
mode=${1:-} runner=$PWD/integration/runner features=--features=integration/live,integration/kafka
# shellcheck source=integration/runner/plan.sh
. integration/runner/plan.sh

# Property tests draw new cases only on request, so that one commit has one result.
[ -n "${KELDA_TEST_REPEAT:-}" ] || export PROPTEST_RNG_SEED=${PROPTEST_RNG_SEED:-1}

for name in KELDA_TEST_TIMEOUT KELDA_TEST_REPEAT; do
  [[ ${!name:-1} =~ ^[1-9][0-9]*$ ]] || { echo "test.sh: $name must be a number of seconds above 0" >&2; exit 2; }
done

work=$(mktemp -d -t kelda-tests.XXXXXX)
mkdir "$work/tmp"
# Some tests run commands as another user.
chmod go+x "$work"
touch "$work"/{failed,cargo.log,artifacts,omitted,phases,unit,busy,waiting,sensitive}

clean_up() {
  local group
  for group in $(jobs -p); do kill -- "-$group" 2> /dev/null || true; done
  # Failure messages name files in this directory.
  [ -s "$work/failed" ] || rm -rf --one-file-system "$work"
}
trap clean_up EXIT
# make forwards a SIGTERM that its whole process group received, and the second one would skip clean_up.
trap 'trap "" TERM; exit 143' TERM

# Runs a command, and records its start, wall time and CPU time: phase NAME COMMAND...
phase() (
  TIMEFORMAT="$SECONDS %R %U %S $1"
  exec 4>&2 2>> "$work/phases"
  time ("${@:2}" 2>&4 4>&-)
)

# Starts a phase in a new process group, whose id is then in $!: in_background NAME COMMAND...
in_background() {
  set -m
  phase "$@" < /dev/null &
  set +m
}

# run_job NAME CORES MANIFEST BINARY TEST...
run_job() (
  cd "${3%/*}"
  select_job "$1"
  # A job that declares no needs fails if it downloads something.
  [ -n "${needs%time}" ] || [ "${KELDA_TEST_BROKER:-}" = kafka ] || export KELDA_CACHE=/dev/null/see-jobs.txt
  CARGO_MANIFEST_DIR=$PWD KELDA_TEST_CORES=$2 TMPDIR=$work/tmp "$runner/watch.sh" "${@:4}"
)

# Repeats the tests that passed within half a second, and prints the first round that fails.
# repeat_job CLAIM NAME CORES MANIFEST BINARY
repeat_job() {
  local end=$((SECONDS + ${KELDA_TEST_REPEAT:-0})) rounds short
  mapfile -t short < <(sed -n 's/^test \([^ ]*\) .* ok <0\.[0-4][0-9]*s>$/\1/p' "$1.log")
  for ((rounds = 0; ${#short[@]} > 0 && SECONDS < end; rounds++)); do
    RUST_TEST_SHUFFLE=1 RUST_TEST_THREADS=8 run_job "${@:2}" "${short[@]}" > "$1/round" 2>&1 \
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

# The workers form pipelines instead of running with `&`, so that Ctrl-C reaches all of them.
run_sensitive_jobs() {
  { worker sensitive | worker sensitive; } 3>&1
}

# One busy job uses the CPU time that two waiting jobs leave idle.
run_other_jobs() {
  { worker busy unit waiting | worker waiting busy unit | worker waiting unit busy; } 3>&1
}

run_cargo() {
  cargo test --locked "$features" --no-fail-fast "$@" 2>&1 | tee -a "$work/cargo.log" \
    || echo "cargo test $*" >> "$work/failed"
}

# Finds the jobs, and installs their system packages if it may. sudo needs the foreground.
check_jobs() {
  find_needs
  # check_needs reports what is still missing.
  [ -z "${KELDA_TEST_JOBS:-}" ] || phase "system packages" integration/setup.sh --system "${groups[@]}" || true
  check_needs
}

download() {
  integration/setup.sh --downloads "${groups[@]}" \
    || echo "test.sh: a download failed; the tests that need it will retry" >&2
}

run_jobs() {
  local setup beside
  check_jobs
  in_background downloads download
  setup=$!
  phase build build
  use_kelda
  if select_job doctests; then phase "doc tests" run_cargo --workspace --doc; fi
  wait "$setup"
  phase "sensitive jobs" run_sensitive_jobs
  if [ -n "${KELDA_TEST_BESIDE:-}" ]; then
    in_background "$KELDA_TEST_BESIDE" run_beside
    beside=$!
  fi
  phase "other jobs" run_other_jobs
  if [ -n "${beside:-}" ]; then
    wait "$beside" || echo "$KELDA_TEST_BESIDE" >> "$work/failed"
    cat "$work/beside"
  fi
}

run_beside() {
  chrt --idle 0 bash -c "$KELDA_TEST_BESIDE" > "$work/beside" 2>&1
}

# Prints the largest of the lines "SECONDS TEXT" on standard input: top TITLE
top() {
  echo "$1:"
  sort -rn | awk 'NR <= 20 { seconds = $1; $1 = ""; printf "%6.0f s %s\n", seconds, $0 }'
}

# Prints the busy and the total clock ticks of all CPUs.
cpu_ticks() {
  awk '/^cpu / { busy = $2 + $3 + $4 + $7 + $8 + $9; print busy, busy + $5 + $6 }' /proc/stat
}

# print_times BUSY TOTAL, from cpu_ticks at the start
print_times() {
  sed -n 's/^test \([^ ]*\) .*<\([0-9.]*\)s>$/\2 \1/p' "$work"/*.log | top "Slowest tests"
  sed -n 's/^    Finished \([^ ]*\) in \([0-9]*\) s, /\2 \1 /p' "$work"/*.log > "$work/times"
  top "Slowest jobs" < "$work/times"
  awk '{ sub("/.*", "", $2); sum[$2] += $1 } END { for (name in sum) print sum[name], name }' \
    "$work/times" | top "Job time per directory or binary"
  echo "Phases:  start      wall       CPU"
  sort -ns "$work/phases" | awk '{ printf "%12d s %7.0f s %7.0f s ", $1, $2, $3 + $4; $1 = $2 = $3 = $4 = ""; print substr($0, 4) }'
  cpu_ticks | awk -v busy="$1" -v total="$2" -v seconds="$SECONDS" \
    '{ printf "Total: %d s, with the CPUs %.0f%% busy\n", seconds, 100 * ($1 - busy) / ($2 - total) }'
}

case $mode in
  "" | --quick | --unit)
    read -ra ticks < <(cpu_ticks)
    run_jobs
    print_times "${ticks[@]}"
    ;;
  --list)
    find_needs
    grep -v '@3$' "$work/selected"
    exit
    ;;
  --setup)
    check_jobs
    integration/setup.sh --downloads "${groups[@]}"
    exit
    ;;
  *)
    integration/setup.sh --system runner faults clients \
      || echo "test.sh: continuing; the tests that need these packages will fail" >&2
    if [ -z "${KELDA_BIN:-}" ]; then
      # Naming a test enables the features of the dev-dependencies. Without them, cargo would build
      # every crate once for this binary and again for the tests.
      cargo build --locked "$features" --workspace --bin kelda --test tidy \
        --message-format=json-render-diagnostics > "$work/artifacts"
    fi
    use_kelda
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
grep -ah '^TIMEOUT ' "$work"/*.log || true
sed 's/^/FAILED /' "$work/failed"
[ ! -s "$work/failed" ] || echo "The logs are in $work"
grep -ah '^SKIPPED ' "$work"/*.log || true
[ ! -s "$work/omitted" ] || print_omitted
awk -v broken="$(wc -l < "$work/failed")" '
  /^test result: / { passed += $4; failed += $6; ignored += $8 }
  /^SKIPPED [0-9]+ in job / { ignored += $2; next }
  /^SKIPPED / { skipped++ }
  END {
    if (failed < broken) failed = broken
    printf "%d passed, %d failed, %d skipped\n", passed - skipped, failed, skipped + ignored
    exit !(passed > skipped && failed == 0)
  }' "$work"/*.log
