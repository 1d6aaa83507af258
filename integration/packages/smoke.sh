#!/usr/bin/env bash
# Starts a broker on the default ports, uses it with kcat, and stops it: smoke.sh COMMAND...
# Run it through isolated.sh, with the installed kelda on PATH. Prints the topic's records.
set -euo pipefail
"$@" >&2 &
broker=$!
trap 'kill "$broker"' EXIT
timeout 60 kelda health --watch >&2
echo hello | timeout 60 kcat -b localhost:9092 -P -t greetings -X acks=all
timeout 60 kcat -b localhost:9092 -Cqe -t greetings
trap - EXIT
kill "$broker"
wait "$broker"
