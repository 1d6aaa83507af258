#!/usr/bin/env bash
# Prepares the manual's example projects, so that their tests need no network.
#
#   examples.sh install         downloads what they need into $KELDA_CACHE (default: ~/.cache/kelda)
#   examples.sh jars            prints the directory of the jars that the tutorial's pom.xml names
#   examples.sh copy DIRECTORY  copies the projects to DIRECTORY/path/to/kelda, where the pages expect the checkout
#   examples.sh maven DIRECTORY writes DIRECTORY/bin/mvn, which works offline and installs only into DIRECTORY
#   examples.sh go DIRECTORY    writes DIRECTORY/bin/go, which works offline
#   examples.sh lint            runs javac's warnings and go vet on the projects
set -euo pipefail
shopt -s inherit_errexit
root=$(realpath "$(dirname "$0")/../..")
cache=${KELDA_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/kelda}
projects=(broker/dist/testing/java docs/examples/{java,junit,testcontainers})
# Maven ends before the JVM's optimising compiler pays off.
export MAVEN_OPTS=${MAVEN_OPTS:--XX:TieredStopAtLevel=1 -XX:+UseSerialGC}
# With the flags of compat/go/install, go finds most packages compiled in its cache.
export GOFLAGS="'-gcflags=all=-N -l -dwarf=false' -ldflags=-w -buildvcs=false"
work=$(mktemp -d -t kelda-examples.XXXXXX)
trap 'rm -rf "$work"' EXIT

# Runs FUNCTION DIRECTORY once for each text on standard input, and prints the directory: cached FUNCTION
cached() (
  directory=$cache/examples-$1-$(sha256sum | cut -c 1-12)
  mkdir -p "$cache"
  exec 9> "$directory.lock"
  flock 9
  if [ ! -e "$directory.complete" ]; then
    "$1" "$directory" >&2
    touch "$directory.complete"
  fi
  echo "$directory"
)

copy() {
  mkdir -p "$1/path/to/kelda"
  tar -C "$root" --exclude target -c docs/examples broker/dist/testing | tar -C "$1/path/to/kelda" -x
}

# Runs one Maven on copies of all projects: build_all MVN ARGUMENT...
build_all() {
  copy "$work"
  cat > "$work/pom.xml" << POM
<project><modelVersion>4.0.0</modelVersion><groupId>example</groupId><artifactId>all</artifactId><version>1</version>
<packaging>pom</packaging><modules>$(printf '<module>path/to/kelda/%s</module>' "${projects[@]}")</modules></project>
POM
  "$@" -q -B -f "$work/pom.xml"
}

repository() {
  # Surefire downloads its JUnit provider only when it looks for tests. No test has this tag.
  build_all mvn "-Dmaven.repo.local=$1" -Dgroups=none -pl :kelda-testing install
  build_all mvn "-Dmaven.repo.local=$1" -Dgroups=none -pl :payments,:junit-example,:testcontainers-example package
  rm -r "$1/kelda"
}

tutorial_pom() { sed -n '/^<!-- pom.xml -->$/,/^<\/project>$/p' "$root/docs/tutorial.md"; }

jars() {
  tutorial_pom > "$work/tutorial.xml"
  mvn -q -B -f "$work/tutorial.xml" dependency:copy-dependencies "-DoutputDirectory=$1"
}

cached_repository() { (cd "$root" && cat "${projects[@]/%//pom.xml}") | cached repository; }

# wrap DIRECTORY NAME COMMAND...
wrap() {
  mkdir -p "$1/bin"
  printf '#!/usr/bin/env bash\nexec %s"$@"\n' "$(printf '%q ' "${@:3}")" > "$1/bin/$2"
  chmod +x "$1/bin/$2"
}

offline_maven() {
  local repository
  repository=$(cached_repository)
  cp -rs "$repository" "$1/maven-repository"
  wrap "$1" mvn env "MAVEN_OPTS=$MAVEN_OPTS" "$(command -v mvn)" --offline --batch-mode "-Dmaven.repo.local=$1/maven-repository"
}

build_go() { go -C "$root/docs/examples/go" build -o /dev/null .; }

offline_go() {
  build_go
  # The go on PATH may have downloaded a newer one.
  wrap "$1" go env GOPROXY=off "GOFLAGS=$GOFLAGS" "$(go -C "$root/docs/examples/go" env GOROOT)/bin/go"
}

lint() {
  offline_maven "$work"
  build_all "$work/bin/mvn" -Dmaven.compiler.failOnWarning test-compile
  cd "$root/docs/examples/go"
  gofmt -d . | diff /dev/null -
  go vet .
}

case ${1:-}/$# in
  install/1) tutorial_pom | cached jars; cached_repository; build_go ;;
  jars/1) tutorial_pom | cached jars ;;
  copy/2) copy "$2" ;;
  maven/2) offline_maven "$(realpath "$2")" ;;
  go/2) offline_go "$2" ;;
  lint/1) lint ;;
  *) echo "usage: examples.sh install|jars|lint, or examples.sh copy|maven|go DIRECTORY" >&2; exit 2 ;;
esac
