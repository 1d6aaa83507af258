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
# Tests with other needs than the rest of their job. They form a job named JOB:PART.
declare -A parts=(
  [broker:backup]='^sim::tests::the_bucket_keeps'
  [broker:selftest]='^sim::(mutations::detection::|tests::the_same_seed)'
  [broker:tasks]='^sim::tasks::(every_task|no_shared|real::)'
  [clients/compat:java]='^clients::compat::java_4_4$'
  [clients/compat:librdkafka]='^clients::compat::rdkafka$'
  [controller:failover]='^core::cluster_tests::(controllers_fail_over|faults::)'
)

patterns=() queues=() all_needs=()
while read -r pattern queue needs; do
  patterns+=("^($pattern)(@3)?\$") queues+=("$queue") all_needs+=("$needs")
done < <(grep '^[^#]' integration/runner/jobs.txt)
# The remedy for each group of setup.sh that this machine lacks.
declare -A remedies=()

# Sets queue and needs, and succeeds if the job is selected: select_job NAME
select_job() {
  local row=0 marks
  [[ $1 =~ ${KELDA_TEST_JOBS:-.} || ${1%:*} =~ ${KELDA_TEST_JOBS:-.} ]] || return 1
  [[ -z ${KELDA_TEST_OMIT:-} || ! $1 =~ $KELDA_TEST_OMIT ]] || return 1
  until [[ $1 =~ ${patterns[row]} ]]; do row=$((row + 1)); done
  queue=${queues[row]} marks=${all_needs[row]}
  needs=${marks%time} needs=${needs%default}
  case $mode in
    --unit) [[ $queue = unit* ]] ;;
    --quick) [[ -z $marks && $1 != *@3 ]] ;;
    *) [[ -n ${KELDA_TEST_JOBS:-} || ((-z $marks || $marks = *default) && $1 != *@3) ]] ;;
  esac
}

# Prints the modules of a directory of tests as paths: modules DIRECTORY
modules() {
  sed -nE "s|^(pub\(crate\) )?mod (\w+).*|$1/\2|p" "integration/tests/$1/mod.rs"
}

# Prints "JOB PACKAGE CARGO-OPTION" for every job, without building anything.
list_jobs() {
  local directory job file
  {
    # The JSON has each package's name before its targets. A newcomer may not have jq.
    cargo metadata --no-deps --format-version 1 \
      | grep -oE '"name":"[^"]*","version"|\{"kind":\[[^}]*"test":true\}' \
      | awk -F '"' '$2 == "name" { package = $4; next }
        $12 != "live" && $12 != "omitted" { print $12, package, "--" $4 ($4 == "lib" ? "" : "=" $12) }'
    for directory in integration/tests/*/mod.rs integration/tests/security/*/mod.rs; do
      directory=${directory#integration/tests/}
      for job in $(modules "${directory%/mod.rs}"); do
        # A file of helpers is no job.
        file=integration/tests/$job.rs
        [ ! -e "$file" ] || grep -rqsF '#[test]' "$file" "${file%.rs}" || continue
        [[ $job =~ ^security/[^/]*$ ]] || printf '%s integration --test=live\n' "$job" "$job@3"
      done
    done
    echo doctests
  } | awk -v parts="${!parts[*]}" 'BEGIN { split(parts, all, " ") }
    { print; job = $1; for (at in all) if (index(all[at], job ":") == 1) { $1 = all[at]; print } }'
}

# Sets groups (of setup.sh), packages and targets (cargo's options) to what the selected jobs need.
# Writes the names of the jobs to the files `selected` and `omitted`.
find_needs() {
  local job package target own
  groups=() packages=() targets=()
  list_jobs > "$work/jobs"
  while read -r job package target; do
    if ! select_job "$job"; then echo "$job" >> "$work/omitted"; continue; fi
    echo "$job" >> "$work/selected"
    read -ra own <<< "$needs"
    groups+=("${own[@]}")
    [ -z "$package" ] || packages+=("--package=$package") targets+=("$target")
  done < "$work/jobs"
  if [ ! -s "$work/selected" ]; then
    echo "test.sh: the extended regular expression '$KELDA_TEST_JOBS' is invalid, or matches no job${mode:+ of $mode}." >&2
    echo "Jobs have names such as protocol/fetch or storage; \`KELDA_TEST_JOBS=. integration/test.sh --list\` prints all." >&2
    exit 2
  fi
  mapfile -t groups < <(printf '%s\n' runner "${groups[@]}" | sort -u)
  [ ${#targets[@]} -gt 0 ] || return 0
  mapfile -t targets < <(printf '%s\n' "${targets[@]}" | sort -u)
  # These two packages have the features of the whole workspace and of `make run`, so that nothing
  # is built twice.
  if [[ " ${packages[*]} " =~ =(broker|integration)\  ]]; then
    packages+=(--package=broker --package=integration "$features")
  fi
  mapfile -t packages < <(printf '%s\n' "${packages[@]}" | sort -u)
}

# Moves the groups that this machine lacks from groups to remedies.
check_needs() {
  local group remedy available=()
  integration/setup.sh --missing "${groups[@]}" > "$work/missing"
  while read -r group remedy; do remedies[$group]=$remedy; done < "$work/missing"
  [ -z "${remedies[runner]:-}" ] || { echo "test.sh: ${remedies[runner]}" >&2; exit 1; }
  for group in "${groups[@]}"; do
    if [ -z "${remedies[$group]:-}" ]; then
      available+=("$group")
    else
      echo "test.sh: skipping the jobs of the group '$group', which ${remedies[$group]}"
    fi
  done
  groups=("${available[@]}")
}

# enqueue NAME CORES MANIFEST BINARY TEST...
enqueue() {
  local rank=2 group
  if [ $# -le 4 ] || ! select_job "$1"; then return; fi
  for group in $needs; do
    [ -n "${remedies[$group]:-}" ] || continue
    echo "SKIPPED $(($# - 4)) in job $1: ${remedies[$group]}" >> "$work/skipped.log"
    return
  done
  if [[ $queue = *! ]]; then rank=1; fi
  (IFS=$'\t'; echo "$rank$IFS$*") >> "$work/${queue%!}"
}

# As enqueue, for a job and its parts.
enqueue_parts() {
  local part own rest=("${@:5}")
  for part in "${!parts[@]}"; do
    [ "${part%:*}" = "$1" ] || continue
    mapfile -t own < <(printf '%s\n' "${rest[@]}" | grep -E "${parts[$part]}")
    [ ${#own[@]} -gt 0 ] || { echo "test.sh: the job $part has no test" >&2; exit 2; }
    mapfile -t rest < <(printf '%s\n' "${rest[@]}" | grep -vE "${parts[$part]}")
    enqueue "$part" "${@:2:3}" "${own[@]}"
  done
  enqueue "${@:1:4}" "${rest[@]}"
}

# Splits a test binary into jobs: plan NAME MANIFEST BINARY
plan() {
  local name=$1 all job test tests again
  shift
  "$2" --list > "$work/list"
  mapfile -t all < <(sed -n 's/: test$//p' "$work/list")
  if [ "$name" != live ]; then
    enqueue_parts "$name" 1 "$@" "${all[@]}"
    return
  fi
  for job in $(printf '%s\n' "${all[@]//:://}" | sed -E 's,^((security/)?[^/]*/[^/]*).*,\1,' | sort -u); do
    grep -q "^$job " "$work/jobs" || { echo "test.sh: the test $job is in no module" >&2; exit 2; }
    tests=() again=()
    while read -r test; do
      [[ $test =~ $only_three_cores ]] || tests+=("$test")
      if [[ $test =~ $three_cores ]]; then again+=("$test"); fi
    done < <(sed -n "s/^\(${job//\//::}::.*\): test$/\1/p" "$work/list")
    enqueue_parts "$job" "${KELDA_TEST_CORES:-1}" "$@" "${tests[@]}"
    enqueue "$job@3" 3 "$@" "${again[@]}"
  done
}

# Prints "NAME MANIFEST PATH", with tabs, for each program in cargo's messages: programs IS-TEST
programs() {
  local string='"([^"]*)"'
  sed -nE "s/.*\"manifest_path\":$string.*\"name\":$string.*\"test\":$1\},\"features\".*\"executable\":$string.*/\2\t\1\t\3/p" \
    "$work/artifacts"
}

# Builds the binaries of the selected jobs, and the broker if they start one.
build() {
  local binary
  [ ${#targets[@]} -gt 0 ] || return 0
  cargo test --locked "${packages[@]}" "${targets[@]}" --no-run \
    --message-format=json-render-diagnostics > "$work/artifacts"
  if [[ " ${targets[*]} " = *" --test=live "* && -z ${KELDA_BIN:-} ]]; then
    # Naming a test enables the features of the dev-dependencies, so no crate is built twice.
    cargo build --locked "${packages[@]}" --bin=kelda --test=tidy \
      --message-format=json-render-diagnostics | grep -F '"kind":["bin"]' >> "$work/artifacts"
  fi
  programs true > "$work/binaries"
  while IFS=$'\t' read -ra binary; do plan "${binary[@]}"; done < "$work/binaries"
  # A job that lost its binary must not pass in silence.
  awk 'NF == 3 && $3 != "--test=live" { sub(/:.*/, "", $1); print $1 }' "$work/jobs" | grep -xFf "$work/selected" \
    | grep -vxFf <(cut -f 1 "$work/binaries") | sed 's/^/no binary for job /' >> "$work/failed" || true
}

# Exports KELDA_BIN: the caller's, or else the one that cargo has built.
use_kelda() {
  KELDA_BIN=${KELDA_BIN:-$(programs false | awk -F '\t' '$1 == "kelda" { print $3 }')}
  [ -z "$KELDA_BIN" ] || KELDA_BIN=$(realpath "$KELDA_BIN")
  export KELDA_BIN
}

# Names the jobs that the mode has left out. Whoever selects jobs knows that already.
print_omitted() {
  [ -z "${KELDA_TEST_JOBS:-}" ] || return 0
  echo "Left out, because they need more time, other programs or root: the repeats on three cores, and these jobs,"
  echo "apart from their parts (JOB:PART) that ran above:"
  grep -v '@3$' "$work/omitted" | sort | tr '\n' ' ' | fold -sw 116 | sed 's/^/  /; s/ $//'
  echo
  echo "\`make test-all\` installs system packages and runs every job; KELDA_TEST_JOBS='^tiered/' selects some."
}
