#!/usr/bin/env bash
# Profiles a release build under the common loads, and prints the list for broker/hot-functions.txt.
#
#   hot-functions.sh KELDA [PORT]    needs perf, and listens on PORT and the next one (default 19192)
set -euo pipefail
fail() { echo "hot-functions.sh: $1" >&2; exit 2; }
kelda=${1:-} port=${2:-19192}
[[ -f $kelda && -x $kelda && $port =~ ^[1-9][0-9]*$ ]] || fail "usage: hot-functions.sh KELDA [PORT]"
kelda=$(realpath "$kelda")
command -v perf > /dev/null || fail "perf is not installed"
[ "$(nm "$kelda" 2> /dev/null | grep -c ' _ZN')" -gt 0 ] || fail "$kelda has no symbols"
export KAFKA_BOOTSTRAP_SERVERS=127.0.0.1:$port
# The journal needs a disk, and /tmp may be in memory.
work=$(mktemp -d -p /var/tmp)
cat > "$work/server.properties" << END
listeners=PLAINTEXT://127.0.0.1:$port,CONTROLLER://127.0.0.1:$((port + 1))
controller.listener.names=CONTROLLER
controller.quorum.voters=1@127.0.0.1:$((port + 1))
log.dirs=$work/data
kelda.admin.listener=
kelda.cores=1
END
"$kelda" serve "$work/server.properties" > "$work/log" 2>&1 &
broker=$!
trap 'kill -KILL "$broker" 2> /dev/null || true; wait "$broker" 2> /dev/null || true; rm -rf "$work"' EXIT
until grep -q '] started' "$work/log"; do
  kill -0 "$broker" 2> /dev/null || { cat "$work/log" >&2; exit 1; }
  sleep 0.1
done

# One request in flight finds the caches coldest, so its functions come first.
number=0
for load in 'produce -a all -r 1 -p 1 -n 1 -i 1' 'commits -g 1 -n 1 -i 1' \
  'produce -a all -r 150 -p 6' 'fetch --partition-max-bytes 4096 --preload-mb 16 -n 1'; do
  number=$((number + 1))
  read -ra bench <<< "bench $load --topic hot-$number -w 0 --quiet"
  "$kelda" "${bench[@]}" -d 1 > /dev/null
  perf record -q -N -F 15000 -o "$work/perf.data" -p "$broker" -- "$kelda" "${bench[@]}" -d 8 > /dev/null
  perf report -i "$work/perf.data" --no-demangle --no-children -n --sort symbol --comms core-0 \
    --dsos "$(basename "$kelda")" 2> /dev/null | awk '!/^#/ && $2 >= 5 { print $4 }'
done > "$work/sampled"
[ -s "$work/sampled" ] || fail "perf recorded no samples"

# A symbol's hash changes with every release, so a name stands for all instances of a generic function.
# Too many of them would separate the others again. Large functions come last for the same reason.
nm --print-size --radix=d "$kelda" | awk '
  function name(symbol) {
    sub(/(\.llvm)?\.[0-9]+$/, "", symbol)
    return symbol ~ /^_ZN/ ? substr(symbol, 1, length(symbol) - 17) : symbol
  }
  FILENAME == "-" { if ($3 ~ /^[tT]$/) { count[name($4)]++; bytes[name($4)] += $2 }; next }
  { hot = name($1) }
  !count[hot] || seen[hot]++ || (count[hot] > 3 && bytes[hot] > 8192) { next }
  bytes[hot] > 4096 { large = large hot "\n"; next }
  { print hot }
  END { printf "%s", large }
' - "$work/sampled"
