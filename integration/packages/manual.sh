#!/usr/bin/env bash
# Runs the examples of the manual with $KELDA_BIN, in an empty directory and on a network of their own.
#
#   manual.sh readme                 the README, with `make run` on a finished build
#   manual.sh quick-starts           the first steps of security, tiered storage and the registry
#   manual.sh tutorial               the tutorial
#   manual.sh guides                 the guides for application developers
#   manual.sh test-broker DIRECTORY  the wheel and the npm package that `make dist` wrote to DIRECTORY
set -euo pipefail
shopt -s inherit_errexit
here=$(dirname "$(realpath "$0")")
docs=$here/../../docs
[ -d "${2:-}" ] && set -- "$1" "$(realpath "$2")"
python=$("$here/../compat/compat.sh" --installed python)/venv
node=$("$here/../compat/compat.sh" --installed node)
work=$(mktemp -d -t kelda-manual.XXXXXX)
trap 'rm -rf "$work"' EXIT
cd "$work"
mkdir bin libs node_modules
export PATH=$work/bin:$python/bin:$PATH PYTHONDONTWRITEBYTECODE=1

# follow PAGE...
follow() { "$here/isolated.sh" python3 "$here/manual.py" "$@"; }

link_node_clients() { ln -s "$node"/node_modules/{kafkajs,@confluentinc} node_modules; }

# What the tutorial tells a reader to install.
link_programs() {
  local jars
  jars=$("$here/../kafka/kafka.sh" fetch)
  ln -s "$jars"/{kafka-clients,slf4j-api}-[0-9]*.jar libs
  ln -s "$KELDA_BIN" bin/kelda
  export JAVA_TOOL_OPTIONS='-XX:TieredStopAtLevel=1 -XX:+UseSerialGC'
}

# section PAGE HEADING: from that heading up to the next one
section() { awk -v start="$2" '/^#+ / && !in_block { is_wanted = $0 == start } /^```/ { in_block = !in_block } is_wanted' "$docs/$1"; }

readme() {
  ln -s "$docs"/../{Makefile,integration} .
  mkdir -p target/debug
  ln -s "$KELDA_BIN" target/debug/kelda
  unset CARGO_TARGET_DIR MAKEFLAGS MAKELEVEL
  CARGO=true follow "$docs/../README.md"
}

quick_starts() {
  link_programs
  mkdir security tiered schemas
  section security.md '## Quick start' > security/page.md
  section tiered-storage.md '## First steps' > tiered/page.md
  # The page begins with the setting for a running broker.
  # shellcheck disable=SC2016 # The backticks are Markdown.
  printf '```sh\n%s\n```\n' "kelda serve --override $(section schema-registry.md '# Schema registry' | grep '^kelda\.schema')" > schemas/page.md
  section schema-registry.md '# Schema registry' >> schemas/page.md
  for page in security tiered schemas; do
    (cd "$page" && follow page.md)
  done
}

guides() {
  link_programs
  link_node_clients
  sed -n '/^## 1\. /,/^## 2\. /p' "$docs/tutorial.md" > start.md
  follow start.md "$docs"/{clients,transactions,share-groups}.md
}

test_broker() {
  local tools clients=("$python"/lib/*/site-packages)
  tools=$("$here/python-tools.sh")
  "$tools/bin/pip" install --quiet --disable-pip-version-check --no-index --target site "$1"/kelda_testing-*.whl
  echo '{}' > package.json
  npm install --offline --silent --no-audit --no-fund --cache npm-cache "$1"/kelda-testing-*.tgz
  link_node_clients
  ln -s "$tools/bin/pytest" bin
  export PYTHONPATH=$work/site:${clients[0]}
  follow "$docs/test-broker.md"
  cp "$here/test_broker.py" .
  "$here/isolated.sh" pytest -q test_broker.py
}

case ${1:-} in
  tutorial) link_programs; follow "$docs/tutorial.md" ;;
  readme) readme ;;
  quick-starts) quick_starts ;;
  guides) guides ;;
  test-broker) test_broker "$2" ;;
  *) echo "usage: manual.sh readme|quick-starts|tutorial|guides, or manual.sh test-broker DIRECTORY" >&2; exit 2 ;;
esac
echo "manual.sh: $1 passed"
