#!/usr/bin/env bash
# Fetches, formats, starts and stops the Apache Kafka that Kelda is compared with. One node, broker and controller.
#
#   kafka.sh fetch                               fetch the jars once, print their folder
#   kafka.sh configure DIR PORT [NAME=VALUE...]  write DIR/server.properties (log.dirs = DIR/data) and format the data folder
#   kafka.sh run DIR                             run the broker in the foreground (the process becomes the JVM)
#   kafka.sh start DIR PORT [NAME=VALUE...]      configure where needed, run in the background, wait until it serves; prints the pid
#   kafka.sh stop DIR                            stop it cleanly (SIGTERM) and wait
#   kafka.sh kill DIR                            SIGKILL it and wait
#   kafka.sh agent                               fetch jmx_exporter's agent once, print its jar
#   kafka.sh classes                             build the class-data sharing archive that KAFKA_QUICK uses, once
#   kafka.sh tool CLASS [ARGUMENTS...]           run one of Kafka's command line tools by class name
#
# The controller listens on PORT + 1. DIR/broker.log holds the log, DIR/broker.pid the process id.
# KAFKA_VERSION names another release than that of pom.xml, such as 3.9.1, the last that serves clients from before Kafka 2.1.
# KAFKA_FORMAT_OPTS holds further options of `kafka-storage format`.
# KELDA_CACHE names the cache folder (else $XDG_CACHE_HOME/kelda or ~/.cache/kelda); KAFKA_LIBS a folder of jars to use instead of fetching;
# KAFKA_HEAP_OPTS and KAFKA_JVM_PERFORMANCE_OPTS override the JVM settings, whose defaults are those of Kafka's own start script. With
# KAFKA_QUICK set a broker starts in half the time and is slower later: for tests.
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
own=$(sed -n 's:.*<kafka.version>\(.*\)</kafka.version>.*:\1:p' "$here/pom.xml")
version=${KAFKA_VERSION:-$own}
cache=${KELDA_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/kelda}
cluster_id=${KAFKA_CLUSTER_ID:-5L6g3nShT-eMCtK--X86sw}
java=${JAVA_HOME:+$JAVA_HOME/bin/}java

fail() { echo "kafka.sh: $*" >&2; exit 1; }

fetch() {
  if [ -n "${KAFKA_LIBS:-}" ]; then echo "$KAFKA_LIBS"; return; fi
  local sum libs
  sum=$(sha256sum < "$here/pom.xml")
  libs=$cache/kafka-$version-${sum:0:8}
  if [ ! -f "$libs/.complete" ]; then
    mkdir -p "$cache"
    exec 8>"$cache/.kafka.lock"; flock 8
    if [ ! -f "$libs/.complete" ]; then
      rm -rf "$libs"
      # Only the main release needs the metadata shell.
      local pom=$here/pom.xml
      if [ "$version" != "$own" ]; then
        pom=$cache/kafka-pom.xml
        sed 's/>kafka-shell</>kafka-metadata</' "$here/pom.xml" > "$pom"
      fi
      # Releases before 4.0 log by a binding of their own.
      mvn -q -B -f "$pom" dependency:copy-dependencies "-Dkafka.version=$version" -DincludeScope=runtime \
        "-DexcludeArtifactIds=$(case $version in [0-3].*) echo log4j-slf4j-impl ;; esac)" "-DoutputDirectory=$libs" >&2
      [ -f "$libs/kafka-clients-$version.jar" ] || fail "Maven did not bring kafka-clients-$version.jar"
      touch "$libs/.complete"
    fi
    exec 8>&-
  fi
  echo "$libs"
}

quick="-XX:+UseSerialGC -XX:TieredStopAtLevel=1"

# The class-data sharing archive for these jars and this JVM.
archive() { echo "$(fetch)-$(stat -Lc %s-%Y "$(command -v "$java")").jsa"; }

# Archives the classes that a broker and the tools load. This halves the start-up time of a tool.
classes() {
  local file dir port=$((20000 + RANDOM % 1000))
  file=$(archive)
  [ ! -f "$file" ] && [ -z "${KAFKA_LIBS:-}" ] || return 0
  dir=$(mktemp -d)
  printf '$ kafka-%s --bootstrap-server ADDRESS %s\n' topics '--create --topic t' console-producer '--topic t < x' \
    console-consumer '--topic t --group g --from-beginning --max-messages 1 --timeout-ms 30000' \
    consumer-groups '--describe --group g' > "$dir/commands"
  export KAFKA_QUICK=1
  local list=-XX:DumpLoadedClassList=$dir
  KAFKA_OPTS=$list/format.list configure "$dir" "$port" offsets.topic.num.partitions=1 group.initial.rebalance.delay.ms=0
  KAFKA_OPTS=$list/broker.list start "$dir"
  # Tools.java compiles only against the main release.
  [ "$version" != "$own" ] || KAFKA_OPTS=$list/tools.list tool "$here/Tools.java" "127.0.0.1:$port" "$dir/data" "$dir/commands" || true
  end TERM "$dir"
  # Newer JVMs number the classes, and the numbers of different lists conflict.
  awk '!/ source: / { sub(/ id: .*/, ""); if (!seen[$0]++) print }' "$dir"/*.list > "$dir/classes"
  "$java" -Xmx512m -Xshare:dump "-XX:SharedClassListFile=$dir/classes" "-XX:SharedArchiveFile=$file.$$" -cp "$(fetch)/*"
  mv -f "$file.$$" "$file"
  rm -rf "$dir"
}

agent() {
  local dir=$cache/jmx-exporter-1.0.1
  local jar=$dir/jmx_prometheus_javaagent-1.0.1.jar
  if [ ! -f "$jar" ]; then
    mkdir -p "$dir"
    mvn -q -B org.apache.maven.plugins:maven-dependency-plugin:3.8.1:copy \
      -Dartifact=io.prometheus.jmx:jmx_prometheus_javaagent:1.0.1 "-DoutputDirectory=$dir" >&2
    [ -f "$jar" ] || fail "Maven did not bring $jar"
  fi
  echo "$jar"
}

# Becomes the JVM: jvm HEAP CLASS ARGUMENTS...
jvm() {
  local heap=$1 libs; shift
  libs=$(fetch)
  if [ -n "${KAFKA_QUICK:-}" ]; then
    local file; file=$(archive)
    set -- -XX:+UnlockDiagnosticVMOptions -XX:-BytecodeVerificationRemote -XX:-UsePerfData "$@"
    [ ! -f "$file" ] || set -- "-XX:SharedArchiveFile=$file" -Xlog:disable "$@"
  fi
  # shellcheck disable=SC2086  # the options are lists of words
  exec "$java" $heap ${KAFKA_OPTS:-} "-Dlog4j2.configurationFile=${KAFKA_LOG4J:-$here/log4j2.yaml}" \
    "-Dlog4j.configuration=file:$here/log4j.properties" -cp "$libs/*" "$@"
}

# Becomes the JVM, so that a caller's timeout kills the tool and not only this script.
exec_tool() { KAFKA_LOG4J="$here/log4j2-tools.yaml" jvm "-Xmx256m $quick" "$@"; }
tool() { (exec_tool "$@"); }

configure() {
  local dir=$1 port=$2 host=${KAFKA_HOST:-127.0.0.1}; shift 2
  mkdir -p "$dir/data"
  local file=$dir/server.properties
  {
    cat <<PROPERTIES
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@$host:$((port + 1))
listeners=PLAINTEXT://$host:$port,CONTROLLER://$host:$((port + 1))
advertised.listeners=PLAINTEXT://$host:$port
controller.listener.names=CONTROLLER
inter.broker.listener.name=PLAINTEXT
listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT
log.dirs=$dir/data
offsets.topic.replication.factor=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
share.coordinator.state.topic.replication.factor=1
share.coordinator.state.topic.min.isr=1
PROPERTIES
    printf '%s\n' "$@"
  } > "$file"
  if [ ! -f "$dir/data/meta.properties" ]; then
    local options; read -ra options <<< "${KAFKA_FORMAT_OPTS:-}"
    tool kafka.tools.StorageTool format -t "$cluster_id" -c "$file" --ignore-formatted "${options[@]}" > "$dir/format.log" 2>&1 \
      || { cat "$dir/format.log" >&2; fail "format failed"; }
  fi
}

run() {
  local dir=$1
  local performance=${KAFKA_JVM_PERFORMANCE_OPTS:--server -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35 -XX:+ExplicitGCInvokesConcurrent -Djava.awt.headless=true}
  [ -z "${KAFKA_QUICK:-}" ] || performance=$quick
  jvm "${KAFKA_HEAP_OPTS:--Xmx1G -Xms1G} $performance" kafka.Kafka "$dir/server.properties"
}

start() {
  local dir=$1; shift
  [ $# -gt 0 ] && configure "$dir" "$@"
  fetch > /dev/null
  : > "$dir/broker.log"
  (run "$dir" > "$dir/broker.log" 2>&1 < /dev/null & echo $! > "$dir/broker.pid")
  local pid; pid=$(cat "$dir/broker.pid")
  for _ in $(seq 1200); do
    grep -q 'Kafka Server started' "$dir/broker.log" && { echo "$pid"; return; }
    kill -0 "$pid" 2> /dev/null || { tail -50 "$dir/broker.log" >&2; fail "the broker ended while starting"; }
    sleep 0.1
  done
  tail -50 "$dir/broker.log" >&2; kill -9 "$pid"; fail "the broker did not start in 120 s"
}

# Sends a signal and waits until the process is gone: end SIGNAL DIR
end() {
  local signal=$1 dir=$2 pid
  [ -f "$dir/broker.pid" ] || return 0
  pid=$(cat "$dir/broker.pid")
  kill "-$signal" "$pid" 2> /dev/null || true
  for _ in $(seq 1200); do
    kill -0 "$pid" 2> /dev/null || { rm -f "$dir/broker.pid"; return 0; }
    sleep 0.1
  done
  kill -9 "$pid"; fail "the broker did not stop in 120 s and was killed"
}

[ $# -gt 0 ] || { sed -n '2,19s/^# \{0,1\}//p' "${BASH_SOURCE[0]}"; exit 2; }
command=$1; shift
case $command in
  fetch) fetch ;;
  agent) agent ;;
  classes) classes > /dev/null ;;
  configure) configure "$@" ;;
  run) run "$@" ;;
  start) start "$@" ;;
  stop) end TERM "$@" ;;
  kill) end KILL "$@" ;;
  tool) exec_tool "$@" ;;
  *) fail "unknown command $command" ;;
esac
