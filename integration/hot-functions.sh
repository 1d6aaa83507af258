#!/usr/bin/env bash
# Profiles a release build under the common loads, and prints the list for broker/hot-functions.txt.
#
#   hot-functions.sh KELDA [PORT]    needs perf, and listens on PORT and the next one (default 19192)
set -euo pipefail
fail() { echo "hot-functions.sh: $1" >&2; exit 2; }
kelda=${1:-} port=${2:-19192}
[[ -f $kelda && -x $kelda && $port =~ ^[1-9][0-9]*$ ]] || fail "usage: hot-functions.sh KELDA [PORT]"
command -v perf > /dev/null || fail "perf is not installed"
[ "$(nm "$kelda" 2> /dev/null | grep -c ' _ZN')" -gt 0 ] || fail "$kelda has no symbols"
# shellcheck source=broker/dist/pgo/nodes.sh
source "$(dirname "$0")/../broker/dist/pgo/nodes.sh"
start_nodes 1 kelda.cores=1

# The compiler numbers some local symbols anew in every build.
no_suffix='s/(\.llvm)?\.[0-9]+$//'

# One request in flight finds the caches coldest, so its functions come first.
number=0
for load in 'commits -g 1 -n 1 -i 1' 'produce -a all -r 1 -p 1 -n 1 -i 1' \
  'produce -a all -r 150 -p 6' 'fetch --partition-max-bytes 4096 --preload-mb 16 -n 1'; do
  number=$((number + 1))
  read -ra bench <<< "bench $load --topic hot-$number -w 0 --quiet"
  "$kelda" "${bench[@]}" -d 1 > /dev/null
  perf record -q -N -F 15000 -o "$work/perf.data" -p "${nodes[0]}" -- "$kelda" "${bench[@]}" -d 8 > /dev/null
  perf report -i "$work/perf.data" --no-demangle --no-children -n --sort symbol --comms core-0 \
    --dsos "$(basename "$kelda")" 2> /dev/null | awk -v load=$number '!/^#/ && NF >= 4 { print load, $2, $4 }'
done | sed -E "$no_suffix" > "$work/sampled"
[ -s "$work/sampled" ] || fail "perf recorded no samples"

nm --print-size --radix=d "$kelda" | awk '$3 ~ /^[tT]$/ { print $1, $2, $4 }' | sed -E "$no_suffix" > "$work/functions"

# Exact symbols come first. Those of the same loads stay together, and small functions precede large ones.
# A folded function has several symbols, of which any may be called. One with many is left to the names below.
awk '
  NR == FNR { address[$3] = $1; bytes[$1] = $2 + 0; symbols[$1] = symbols[$1] " " $3; next }
  $3 in address && $2 >= 2 + bytes[address[$3]] / 512 { loads[address[$3]] = loads[address[$3]] $1 }
  END {
    for (at in loads) {
      count = split(symbols[at], all)
      for (n = 1; n <= count && count <= 16; n++) print loads[at], bytes[at], all[n]
    }
  }
' "$work/functions" "$work/sampled" | LC_ALL=C sort -k 1,1 -k 2,2n -k 3 | cut -d ' ' -f 3

# A symbol's hash changes with the version and the dependencies. Its name without the hash still matches
# then, but also matches all instances of a generic function, of which too many would separate the others.
awk '
  function name(symbol) { return symbol ~ /^_ZN/ ? substr(symbol, 1, length(symbol) - 17) : symbol }
  NR == FNR { count[name($3)]++; bytes[name($3)] += $2; next }
  { hot = name($3) }
  $2 < 5 || !count[hot] || seen[hot]++ || (count[hot] > 3 && bytes[hot] > 8192) { next }
  bytes[hot] > 4096 { large = large hot "\n"; next }
  { print hot }
  END { printf "%s", large }
' "$work/functions" "$work/sampled"
