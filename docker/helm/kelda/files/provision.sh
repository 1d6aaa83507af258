#!/bin/sh
# The functions that apply the declared topics, users, ACLs and quotas. The chart appends the calls.
printf '%s\n' "$CHART_CLIENT_PROPERTIES" > /etc/kelda/config/client.properties

# Runs a command of kelda, and repeats it while the cluster is unreachable, as during a rollout.
apply() {
  until kelda "$@"; do
    status=$?
    [ $status = 5 ] || exit $status
    sleep 2
  done
}

# A topic that is created before all brokers have registered would use only some of them.
await_brokers() {
  echo "Waiting until $1 brokers have registered."
  until [ "$(kelda cluster status --json --timeout 5 | grep -o '"cordoned":' | wc -l)" -ge "$1" ]; do
    sleep 2
  done
}

# topic NAME PARTITIONS REPLICATION_FACTOR [--config=NAME=VALUE]...; the counts may be empty.
topic() {
  name=$1 partitions=$2 factor=$3
  shift 3
  apply topic create --if-not-exists ${partitions:+"--partitions=$partitions"} ${factor:+"--replication-factor=$factor"} "$@" -- "$name"
  [ $# = 0 ] || apply topic alter "$@" -- "$name"

  described=$(apply topic describe --json -- "$name")
  replicas=$(printf %s "$described" | grep -o '"replicas":\[[0-9,]*\]')
  has_partitions=$(echo "$replicas" | wc -l)
  has_factor=$(echo "$replicas" | head -n 1 | tr , '\n' | wc -l)
  if [ "${partitions:-0}" -gt "$has_partitions" ]; then
    apply topic alter "--partitions=$partitions" -- "$name"
  elif [ "${partitions:-$has_partitions}" != "$has_partitions" ]; then
    differs "Topic $name has $has_partitions partitions, which cannot be lowered to $partitions."
  fi
  if [ "${factor:-$has_factor}" != "$has_factor" ]; then
    differs "Topic $name has the replication factor $has_factor, not $factor. Reassign its partitions, or correct the value."
  fi
}

# user NAME PASSWORD_FILE [--mechanism=MECHANISM]
user() {
  name=$1 file=$2
  shift 2
  apply user create --if-not-exists "--password-file=$file" "$@" -- "$name"
  apply user password "--password-file=$file" -- "$name"
}

differences=''
differs() {
  differences="$differences$1
"
}

finish() {
  printf %s "$differences" >&2
  [ -z "$differences" ]
}
