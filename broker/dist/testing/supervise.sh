#!/bin/sh
# Runs a temporary broker for the test packages: supervise.sh KELDA
#
# Standard input has the settings, because every user can read a command line: one NAME=VALUE on
# each line, and then an empty line. Both parts have \uXXXX for characters outside [A-Za-z0-9._-].
# Standard output gets `ready`, the bootstrap server, the registry's URL, the console's URL and the
# log's path, one on each line, and is then closed. Anything else is the reason for a failed start.
# A further line on standard input, or its end, kills the broker and deletes its data. The kernel
# closes that pipe however the test process dies.
set -u
kelda=$1
newline='
'
settings=$newline
while IFS= read -r setting || exit 1; [ -n "$setting" ]; do
  settings=$settings$setting$newline
done
is_set() { case $settings in *"$newline$1="*) return 0 ;; *) return 1 ;; esac; }
if is_set kelda.log.format; then echo "kelda.log.format cannot be set for a test broker"; exit 2; fi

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
for default in \
  listeners=PLAINTEXT://127.0.0.1:0 \
  kelda.admin.listener=127.0.0.1:0 \
  kelda.schema.registry.listener=127.0.0.1:0 \
  "log.dirs=$directory/data" \
  kelda.durability=page-cache \
  kelda.low.space.bytes=0 \
  kelda.cores=1 \
  group.initial.rebalance.delay.ms=0 \
  offsets.topic.num.partitions=1 \
  transaction.state.log.num.partitions=1 \
  share.coordinator.state.topic.num.partitions=1; do
  is_set "${default%%=*}" || set -- "$@" --override "$default"
done
shift
(umask 077 && printf '%s' "${settings#"$newline"}" > "$directory/server.properties") 2>&1 || exit 1
"$kelda" serve "$directory/server.properties" "$@" \
  --override "kelda.addresses.file=$directory/addresses" > "$directory/output" 2>&1 &
broker=$!
follow < "$directory/output" &
exec > /dev/null 2>&1
read -r _ || true
