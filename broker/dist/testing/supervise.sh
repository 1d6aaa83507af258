#!/bin/sh
# Runs a temporary broker for the Python and npm packages: supervise.sh KELDA [NAME=VALUE...]
#
# Standard output gets `ready`, the bootstrap server, the registry's URL, the console's URL and the
# log's path, one on each line, and is then closed. Anything else is the reason for a failed start.
# A line on standard input, or its end, kills the broker and deletes its data. The kernel closes
# that pipe however the test process dies.
set -u
kelda=$1
shift
for setting; do
  shift
  case $setting in
    kelda.log.format=*) echo "kelda.log.format cannot be set for a test broker"; exit 2 ;;
  esac
  set -- "$@" --override "$setting"
done

directory=$(mktemp -d -t kelda-test.XXXXXX 2>&1) || { echo "$directory"; exit 1; }
broker=''
remove() {
  # The id of a process that has ended may belong to another one by now.
  [ -z "$broker" ] || [ -e "$directory/ended" ] || kill -KILL "$broker" 2> /dev/null
  wait 2> /dev/null
  rm -rf "$directory"
}
trap remove EXIT
trap 'exit 1' HUP INT TERM
log=$directory/broker.log
mkfifo "$directory/output" || exit 1

# Copies the broker's output to the log, and reports the start.
follow() {
  server='' registry='' console=''
  # The test process may be gone, and the log must still be read.
  trap '' PIPE
  while IFS= read -r line; do
    printf '%s\n' "$line" >> "$log"
    case $line in
      *' WARN '*) printf 'kelda: %s\n' "${line#* WARN }" >&2 ;;
    esac
    # The broker writes this file before the last log lines of its start.
    [ -e "$directory/addresses" ] || continue
    while IFS='=' read -r name value; do
      case $name in
        listener.*) server=${server:-$value} ;;
        schema.registry) registry=$value ;;
        console) console=$value ;;
      esac
    done < "$directory/addresses"
    printf '%s\n' ready "$server" "$registry" "$console" "$log"
    exec >> "$log" 2> /dev/null
    cat && : > "$directory/ended"
    return
  done
  cat "$log"
}

# The data never outlives the process, so records need not wait for the disk.
"$kelda" serve \
  --override listeners=PLAINTEXT://127.0.0.1:0 \
  --override kelda.admin.listener=127.0.0.1:0 \
  --override kelda.schema.registry.listener=127.0.0.1:0 \
  --override "log.dirs=$directory/data" \
  --override kelda.durability=page-cache \
  --override kelda.low.space.bytes=0 \
  --override kelda.cores=1 \
  --override group.initial.rebalance.delay.ms=0 \
  --override offsets.topic.num.partitions=1 \
  --override transaction.state.log.num.partitions=1 \
  --override share.coordinator.state.topic.num.partitions=1 \
  "$@" --override "kelda.addresses.file=$directory/addresses" > "$directory/output" 2>&1 &
broker=$!
follow < "$directory/output" &
exec > /dev/null 2>&1
read -r _ || true
