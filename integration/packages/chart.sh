#!/usr/bin/env bash
# Tests the Helm chart against a real control plane, with brokers from KELDA_BIN: chart.sh [TEST...]
# A test is a module, a class or a method, such as chart_jobs or chart.Chart.test_a_single_node_serves_a_group.
# The tests write the pods' DNS names to a private /etc/hosts.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
WORK=$(mktemp -d -t kelda-chart.XXXXXX)
mkdir "$WORK/bin"
for name in kelda kafka-configs; do ln -s "$(realpath "$KELDA_BIN")" "$WORK/bin/$name"; done
echo '127.0.0.1 localhost' > "$WORK/hosts"
cache=${KELDA_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/kelda}
export WORK PATH=$WORK/bin:$cache/kubernetes/bin:$PATH
export PYTHONPATH=$here
(($#)) || set -- chart chart_jobs chart_objects chart_security

# shellcheck disable=SC2016 # The inner shell expands the variables.
if ! "$here/isolated.sh" sh -ec 'mount --bind "$WORK/hosts" /etc/hosts; python3 -B -m unittest "$@"' \
  sh --verbose "$@"; then
  echo "The logs are in $WORK" >&2
  exit 1
fi
rm -r "$WORK"
