#!/usr/bin/env bash
# Runs the common loads on an instrumented build, whose brokers write their profiles when they exit.
#
#   train.sh KELDA DIRECTORY [PORT [PERCENT]]
#
# The brokers listen on PORT and the next five (default 19192). PERCENT scales each load's duration.
set -euo pipefail
kelda=${1:-} profiles=${2:-} port=${3:-19192} percent=${4:-100}
if ! [[ -f $kelda && -x $kelda && -d $profiles && "$port $percent" =~ ^[1-9][0-9]*\ [1-9][0-9]*$ ]]; then
  echo "usage: train.sh KELDA DIRECTORY [PORT [PERCENT]]" >&2
  exit 2
fi
# shellcheck source=broker/dist/pgo/nodes.sh
source "$(dirname "$0")/nodes.sh"
broker_profiles=$(realpath "$profiles")/%p.profraw
# The clients are the same program, but must not train it.
export LLVM_PROFILE_FILE=/dev/null

# bench SECONDS LOAD...
bench() { "$kelda" bench "${@:2}" --duration "$(($1 * percent))e-2" --warmup 0 --quiet > /dev/null; }

# As `bench`, while a consumer group reads at the tail.
bench_with_consumer() {
  local topic=tail-$((++topics))
  "$kelda" topic create "$topic" --partitions 6 > /dev/null
  "$kelda" consume "$topic" --group "$topic" --offset beginning > /dev/null 2>&1 &
  bench "$@" --topic "$topic" -p 6
  kill $!
  wait $! || true
}

# The compiler ranks code by its count. The loads with one request in flight run longest, because
# they make the fewest requests, and pay most for each cache line.
single_requests() {
  bench "$1" commits -g 1 -n 1 -i 1
  bench "$1" produce -a all -r 1 -p 1 -n 1 -i 1
  bench_with_consumer "$1" produce -a all -r 10 -n 1 -i 1
}

throughput() {
  bench 1 produce -a all -r 1 -p 6 -i 20
  bench 1 produce -a all -r 150 -p 6
  bench 1 produce -a all -r 500 -p 6
  bench 1 produce -a 1 -r 500 -p 6
  bench_with_consumer 1 produce -a all -r 150
  bench 2 partitions -p "$1" -r 10
  bench 1 commits -p 6
  bench 1 transactions
  bench 1 fetch --partition-max-bytes 4096 --preload-mb 16
  bench 1 fetch --preload-mb 16
}

topics=0
LLVM_PROFILE_FILE=$broker_profiles start_nodes 1 kelda.cores=1
single_requests 10
throughput 1000
for codec in gzip snappy lz4 zstd; do bench 1 produce -a all -r 150 -p 6 -z "$codec"; done
for api in api-versions metadata; do bench 1 requests --api "$api"; done
bench 1 produce -a all -r 150 -p 6 --topic-config kelda.durability=page-cache
stop_nodes

LLVM_PROFILE_FILE=$broker_profiles start_nodes 1 kelda.cores=2 kelda.engine=plain
single_requests 1
bench 1 produce -a all -r 500 -p 6
stop_nodes

LLVM_PROFILE_FILE=$broker_profiles start_nodes 3 kelda.cores=2
single_requests 2
throughput 100
stop_nodes
