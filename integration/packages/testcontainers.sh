#!/usr/bin/env bash
# Runs the manual's Testcontainers example with an image that Docker already has: testcontainers.sh IMAGE
set -euo pipefail
here=$(dirname "$(realpath "$0")")
[ $# -eq 1 ] || { echo "usage: testcontainers.sh IMAGE" >&2; exit 2; }
docker image inspect "$1" > /dev/null \
  || { echo "testcontainers.sh: needs Docker and the image $1; \`docker build --tag kelda .\` builds one" >&2; exit 2; }
"$here/../setup.sh" java
work=$(mktemp -d -t kelda-testcontainers.XXXXXX)
trap 'rm -rf "$work"' EXIT
"$here/examples.sh" copy "$work"
"$here/examples.sh" maven "$work"
cd "$work/path/to/kelda/docs/examples/testcontainers"
# Testcontainers would pull the images of its reaper and of its start-up checks. JUnit removes the container.
TESTCONTAINERS_RYUK_DISABLED=true TESTCONTAINERS_CHECKS_DISABLE=true "$work/bin/mvn" test -DfailIfNoTests "-Dkelda.image=$1"
echo "testcontainers.sh: $1 passed"
