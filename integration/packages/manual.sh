#!/usr/bin/env bash
# Runs the examples of the manual with $KELDA_BIN, in an empty directory and on a network of their own.
#
#   manual.sh readme                 the README, with `make run` on a finished build
#   manual.sh quick-starts           the first steps of security, tiered storage and the registry
#   manual.sh tutorial               the tutorial
#   manual.sh guides                 the guides for application developers, including retention, Java and Go
#   manual.sh java|go|retention      one of these three
#   manual.sh test-broker DIRECTORY  the wheel and the npm package that `make dist` wrote to DIRECTORY, and the JUnit extension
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
export JAVA_TOOL_OPTIONS='-XX:TieredStopAtLevel=1 -XX:+UseSerialGC'

# follow PAGE...
follow() { "$here/isolated.sh" python3 "$here/manual.py" "$@"; }

link_node_clients() { ln -s "$node"/node_modules/{kafkajs,@confluentinc} node_modules; }

link_kelda() { ln -s "$KELDA_BIN" bin/kelda; }

# What the tutorial tells a reader to install.
link_programs() {
  local jars
  jars=$("$here/examples.sh" jars)
  ln -s "$jars"/*.jar libs
  link_kelda
}

# Follows a page that copies an example project, in a directory of its own: example PAGE maven|go
example() (
  "$here/examples.sh" "$2" "$work"
  mkdir "$1" && cd "$1"
  "$here/examples.sh" copy .
  follow "$docs/$1.md"
)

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
  link_kelda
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
  example java maven
  example go go
  (mkdir retention && cd retention && follow "$docs/retention.md")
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
  KELDA_BIN=$work/site/kelda_testing/kelda link_programs
  "$here/examples.sh" copy .
  "$here/examples.sh" maven .
  follow "$docs/test-broker.md"
  # Maven also succeeds if it finds no test.
  grep -q 'Tests run: [1-9]' path/to/kelda/broker/dist/testing/java/target/surefire-reports/*.txt
  grep -q 'Tests run: [1-9]' greetings/target/surefire-reports/*.txt
  ln -s "$work"/path/to/kelda/broker/dist/testing/java/target/*.jar libs
  javac -Xlint:all,-path -Werror -cp 'libs/*' -d libs "$here/StartBrokers.java"
  cp "$here/test_broker.py" .
  "$here/isolated.sh" pytest -q test_broker.py
}

case ${1:-} in
  tutorial) link_programs; follow "$docs/tutorial.md" ;;
  readme) readme ;;
  quick-starts) quick_starts ;;
  guides) guides ;;
  java) link_kelda; example java maven ;;
  go) link_kelda; example go go ;;
  retention) link_kelda; follow "$docs/retention.md" ;;
  test-broker) test_broker "$2" ;;
  *) echo "usage: manual.sh readme|quick-starts|tutorial|guides|java|go|retention, or manual.sh test-broker DIRECTORY" >&2; exit 2 ;;
esac
echo "manual.sh: $1 passed"
