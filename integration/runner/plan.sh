#!/usr/bin/env bash
# Selects the jobs, builds their binaries and fills the queues. test.sh sources this file.
#
# A job is one binary of unit tests, or one module of the binary `live`, named DIRECTORY/MODULE.
# In security/, a job is a module of the next level. jobs.txt has each job's queue and needs.
# shellcheck disable=SC2154  # test.sh sets work, mode and features

# These tests run a second time, on brokers with three cores.
three_cores='^(protocol::|faults::kill_loop::|tools::metrics::'
three_cores+='|clients::compat::(java_4_4|confluent_kafka|franz_go)$)'
only_three_cores='^faults::kill_loop::kafkas_own_clients'
# `--quick` leaves out the simulation's tests of itself, and the longest simulations of a cluster.
not_quick='^sim::tests::(a_disabled_safeguard|the_same_seed|the_bucket_keeps)'
not_quick+='|^core::cluster_tests::(controllers_fail_over|faults::)'

patterns=() queues=() all_needs=()
while read -r pattern queue needs; do
  patterns+=("^($pattern)(@3)?\$") queues+=("$queue") all_needs+=("$needs")
done < <(grep '^[^#]' integration/runner/jobs.txt)

# Sets queue and needs, and succeeds if the job is selected: select_job NAME
select_job() {
  local row=0
  [[ $1 =~ ${KELDA_TEST_JOBS:-.} ]] || return 1
  until [[ $1 =~ ${patterns[row]} ]]; do row=$((row + 1)); done
  queue=${queues[row]} needs=${all_needs[row]}
  case $mode in
    --unit) [[ $queue = unit* ]] ;;
    --quick) [[ -z $needs && $1 != *@3 ]] ;;
  esac
}

# Prints the modules of a directory of tests as paths: modules DIRECTORY
modules() {
  sed -nE "s|^(pub\(crate\) )?mod (\w+).*|$1/\2|p" "integration/tests/$1/mod.rs"
}

# Prints "JOB PACKAGE CARGO-OPTION" for every job, without building anything.
list_jobs() {
  local directory job
  cargo metadata --no-deps --format-version 1 | jq -r '.packages[] | .name as $package | .targets[]
    | select(.test and .name != "live")
    | "\(.name) \($package) --\(.kind[0])\(if .kind[0] == "lib" then "" else "=" + .name end)"'
  for directory in integration/tests/*/mod.rs integration/tests/security/*/mod.rs; do
    directory=${directory#integration/tests/}
    for job in $(modules "${directory%/mod.rs}"); do
      [[ $job =~ ^security/[^/]*$ ]] || printf '%s integration --test=live\n' "$job" "$job@3"
    done
  done
}

# Sets groups (of setup.sh), packages and targets (cargo's options) to what the selected jobs need.
find_needs() {
  local job package target own
  groups=() packages=() targets=()
  list_jobs > "$work/jobs"
  while read -r job package target; do
    select_job "$job" || continue
    read -ra own <<< "${needs%time}"
    groups+=("${own[@]}") packages+=("--package=$package") targets+=("$target")
  done < "$work/jobs"
  if [ ${#targets[@]} -eq 0 ]; then
    echo "test.sh: the extended regular expression '$KELDA_TEST_JOBS' is invalid, or matches no job${mode:+ of $mode}." >&2
    echo "Jobs have names such as protocol/fetch or storage; see integration/README.md." >&2
    exit 2
  fi
  mapfile -t groups < <(printf '%s\n' runner "${groups[@]}" | sort -u)
  mapfile -t targets < <(printf '%s\n' "${targets[@]}" | sort -u)
  # These two packages have the features of the whole workspace, so that nothing is built twice.
  if [[ " ${packages[*]} " =~ =(broker|integration)\  ]]; then
    packages+=(--package=broker --package=integration "$features")
  fi
  mapfile -t packages < <(printf '%s\n' "${packages[@]}" | sort -u)
}

# enqueue NAME CORES MANIFEST BINARY TEST...
enqueue() {
  local rank=2
  if [ $# -le 4 ] || ! select_job "$1"; then return; fi
  if [[ $queue = *! ]]; then rank=1; fi
  (IFS=$'\t'; echo "$rank$IFS$*") >> "$work/${queue%!}"
}

# Splits a test binary into jobs: plan NAME MANIFEST BINARY
plan() {
  local name=$1 all job test tests again
  shift
  "$2" --list > "$work/list"
  [ "$mode" != --quick ] || sed -Ei "/$not_quick/d" "$work/list"
  mapfile -t all < <(sed -n 's/: test$//p' "$work/list")
  if [ "$name" != live ]; then
    enqueue "$name" 1 "$@" "${all[@]}"
    return
  fi
  for job in $(printf '%s\n' "${all[@]//:://}" | sed -E 's,^((security/)?[^/]*/[^/]*).*,\1,' | sort -u); do
    grep -q "^$job " "$work/jobs" || { echo "test.sh: the test $job is in no module" >&2; exit 2; }
    tests=() again=()
    while read -r test; do
      [[ $test =~ $only_three_cores ]] || tests+=("$test")
      if [[ $test =~ $three_cores ]]; then again+=("$test"); fi
    done < <(sed -n "s/^\(${job//\//::}::.*\): test$/\1/p" "$work/list")
    enqueue "$job" "${KELDA_TEST_CORES:-1}" "$@" "${tests[@]}"
    enqueue "$job@3" 3 "$@" "${again[@]}"
  done
}

# Builds the binaries of the selected jobs, and the broker if they start one.
build() {
  local broker=() binary
  # cargo builds the programs of a package with its test targets, so `released_api` brings `kelda`.
  if [[ " ${targets[*]} " = *" --test=live "* && -z ${KELDA_BIN:-} ]]; then broker=(--test=released_api); fi
  cargo test --locked "${packages[@]}" "${targets[@]}" "${broker[@]}" --no-run \
    --message-format=json-render-diagnostics > "$work/artifacts"
  jq -r 'select(.executable and .profile.test) | [.target.name, .manifest_path, .executable] | @tsv' \
    "$work/artifacts" > "$work/binaries"
  while IFS=$'\t' read -ra binary; do plan "${binary[@]}"; done < "$work/binaries"
}

# Exports KELDA_BIN: the caller's, or else the one that cargo has built.
use_kelda() {
  KELDA_BIN=${KELDA_BIN:-$(jq -r 'select(.target.name == "kelda") | .executable // empty' "$work/artifacts")}
  [ -z "$KELDA_BIN" ] || KELDA_BIN=$(realpath "$KELDA_BIN")
  export KELDA_BIN
}
