#!/usr/bin/env bash
# Installs an application into $KELDA_CACHE and runs its check.py: run.sh FOLDER BINARY
# The check has a network namespace with only loopback, so the application can send no telemetry.
set -euo pipefail
here=$(dirname "$(realpath "$0")")
if [ $# -ne 2 ] || [ ! -f "$here/$1/check.py" ] || [ ! -x "$2" ]; then
  echo "usage: run.sh clickhouse|debezium|iceberg|quix BINARY, where BINARY is an executable kelda" >&2
  exit 2
fi
binary=$(realpath "$2")
cache=$(realpath -m "${KELDA_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/kelda}")

python=python3
if [ -x "$here/$1/install.sh" ]; then
  python=$(KELDA_CACHE=$cache "$here/$1/install.sh")/venv/bin/python
elif [ -f "$here/$1/pom.xml" ]; then
  KELDA_CACHE=$cache "$here/../java.sh" "$1" --version > /dev/null
else
  venv=$cache/$1-$(sha256sum < "$here/$1/requirements.txt" | cut -c 1-12)
  python=$venv/bin/python
  if [ ! -e "$venv/.complete" ]; then
    python3 -m venv "$venv"
    "$python" -m pip install --quiet --no-compile --disable-pip-version-check -r "$here/$1/requirements.txt"
    touch "$venv/.complete"
  fi
fi

work=$(mktemp -d -t "kelda-$1.XXXXXX")
cd "$work"
# The broker and the applications take settings from the environment, so it starts empty.
if ! "$here/../packages/isolated.sh" env -i PATH="$PATH" HOME="$work" \
  KELDA_CACHE="$cache" PYTHONPATH="$here" "$python" -B "$here/$1/check.py" "$binary"; then
  echo "run.sh: $1 failed; the logs are in $work" >&2
  exit 1
fi
rm -rf "$work"
echo "run.sh: $1 passed"
