#!/usr/bin/env bash
# Runs a Kafka release from before 4.0 with its ZooKeeper, as the source of a mirror.
#
#   zookeeper.sh fetch VERSION                            fetch the jars once, print their directory
#   zookeeper.sh zookeeper VERSION DIR PORT               become a ZooKeeper server
#   zookeeper.sh broker VERSION DIR PORT [NAME=VALUE...]  become a broker on PORT, whose ZooKeeper is on PORT + 1
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
cache=${KELDA_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/kelda}
[ $# -ge 2 ] || { sed -n '2,6s/^# \{0,1\}//p' "${BASH_SOURCE[0]}"; exit 2; }
command=$1 version=$2

fetch() {
  local sum libs scala=2.13 zookeeper=3.5.9
  sum=$(sha256sum < "$here/zookeeper-pom.xml")
  libs=$cache/kafka-zookeeper-$version-${sum:0:8}
  case $version in 2.[0-3].*) scala=2.12 ;; 3.*) zookeeper=3.8.4 ;; esac
  mkdir -p "$cache"
  exec 8>"$cache/.zookeeper.lock"; flock 8
  if [ ! -f "$libs/.complete" ]; then
    rm -rf "$libs"
    mvn -q -B -f "$here/zookeeper-pom.xml" dependency:copy-dependencies -DincludeScope=runtime \
      "-Dkafka.version=$version" "-Dscala.version=$scala" "-Dzookeeper.version=$zookeeper" \
      "-DoutputDirectory=$libs" >&2 || exit
    touch "$libs/.complete"
  fi
  exec 8>&-
  echo "$libs"
}

libs=$(fetch)
java=("${JAVA_HOME:+$JAVA_HOME/bin/}java" -Xmx512m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -XX:-UsePerfData
  "-Dlog4j.configuration=file:$here/log4j.properties" -cp "$libs/*")
case $command in
  fetch) echo "$libs" ;;
  zookeeper)
    printf '%s\n' "dataDir=$3/zookeeper" "clientPort=$4" clientPortAddress=127.0.0.1 admin.enableServer=false \
      forceSync=no > "$3/zookeeper.properties"
    exec "${java[@]}" org.apache.zookeeper.server.ZooKeeperServerMain "$3/zookeeper.properties" ;;
  broker)
    printf '%s\n' broker.id=1 "listeners=PLAINTEXT://127.0.0.1:$4" "zookeeper.connect=127.0.0.1:$(($4 + 1))" \
      zookeeper.connection.timeout.ms=120000 "log.dirs=$3/data" offsets.topic.replication.factor=1 \
      offsets.topic.num.partitions=4 transaction.state.log.replication.factor=1 transaction.state.log.min.isr=1 \
      transaction.state.log.num.partitions=4 group.initial.rebalance.delay.ms=0 log.cleaner.dedupe.buffer.size=2097152 \
      "${@:5}" > "$3/server.properties"
    exec "${java[@]}" kafka.Kafka "$3/server.properties" ;;
  *) echo "zookeeper.sh: unknown command $command" >&2; exit 2 ;;
esac
