#!/usr/bin/env bash
# Runs clients of the compatibility suite against a broker: compat.sh ADDRESS [CLIENT [FEATURE...]]
# Without a client all of clients.tsv, one after another, each line with the client's name in front.
# compat.sh --installed FOLDER prints where a folder's clients are.
# What a folder's clients need is installed once, into the cache folder that kafka.sh uses ($KELDA_CACHE, else ~/.cache/kelda).
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
cache=${KELDA_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/kelda}

# Prints where the clients of a folder are installed.
installed() {
  local folder=$here/$1 sum dir
  sum=$(cd "$folder" && find . -type f -print0 | sort -z | xargs -0 sha256sum | sha256sum | cut -c1-12)
  dir=$cache/compat-$1-$sum
  [ ! -x "$folder/variant" ] || dir+=$("$folder/variant")
  if [ ! -e "$dir/complete" ]; then
    mkdir -p "$cache"
    exec 7> "$cache/.compat-$1.lock"; flock 7
    if [ ! -e "$dir/complete" ]; then
      rm -rf "$dir"; mkdir "$dir"
      "$folder/install" "$dir" >&2 || { echo "compat.sh: $1 cannot be installed" >&2; return 1; }
      touch "$dir/complete"
    fi
    exec 7>&-
  fi
  echo "$dir"
}

[ $# -ge 1 ] || { sed -n '2,5s/^# //p' "$0" >&2; exit 2; }
if [ "$1" = --installed ]; then installed "$2"; exit; fi
address=$1; shift
if [ $# -eq 0 ]; then
  grep -v '^#' "$here/clients.tsv" | while IFS=$'\t' read -r client _; do
    "$here/compat.sh" "$address" "$client" < /dev/null | sed "s/^/$client\t/"
  done
  exit
fi
client=$1; shift
folder=$(awk -F '\t' -v client="$client" '$1 == client { print $2; exit }' "$here"/{,registry-}clients.tsv "$here/load.tsv")
[ -n "$folder" ] || { echo "compat.sh: unknown client $client; see clients.tsv, registry-clients.tsv and load.tsv" >&2; exit 2; }
dir=$(installed "$folder") || exit 1
exec "$here/$folder/run" "$dir" "$client" "$address" "$@"
