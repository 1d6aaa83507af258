#!/usr/bin/env bash
# Apache Kafka 4.3.1 with Aiven's tiered storage plugin 1.0.0, which does not load on Kafka 4.4.
#
#   tiered.sh plugin                          fetch the plugin's jars once, print their directory
#   tiered.sh settings BUCKET                 print the settings that tier to the directory BUCKET; Kelda accepts them too
#   tiered.sh start DIR PORT BUCKET [NAME=VALUE...]   `kafka.sh start` for one node with those settings
#   tiered.sh COMMAND [ARGUMENTS...]          any other command of kafka.sh, for this release
set -euo pipefail

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
cache=${KELDA_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/kelda}
export KAFKA_VERSION=4.3.1

plugin() {
  local sum libs
  sum=$(sha256sum < "$here/tiered-pom.xml")
  libs=$cache/tiered-plugin-${sum:0:8}
  mkdir -p "$cache"
  exec 8>"$cache/.tiered.lock"; flock 8
  if [ ! -f "$libs/.complete" ]; then
    rm -rf "$libs"
    # The plugin must use the broker's own Kafka and logging classes.
    mvn -q -B -f "$here/tiered-pom.xml" dependency:copy-dependencies -DincludeScope=runtime \
      -DexcludeGroupIds=org.apache.kafka,org.slf4j "-DoutputDirectory=$libs" >&2 || exit
    touch "$libs/.complete"
  fi
  exec 8>&-
  echo "$libs"
}

settings() {
  local libs; libs=$(plugin) || exit
  mkdir -p "$1"
  cat <<PROPERTIES
remote.log.storage.system.enable=true
remote.log.storage.manager.class.name=io.aiven.kafka.tieredstorage.RemoteStorageManager
remote.log.storage.manager.class.path=$libs/*
remote.log.metadata.manager.listener.name=PLAINTEXT
rsm.config.chunk.size=4194304
rsm.config.storage.backend.class=io.aiven.kafka.tieredstorage.storage.filesystem.FileSystemStorage
rsm.config.storage.root=$1
PROPERTIES
}

case ${1:-} in
  '') sed -n '2,7s/^# \{0,1\}//p' "${BASH_SOURCE[0]}"; exit 2 ;;
  plugin) plugin ;;
  settings) settings "$2" ;;
  start)
    lines=$(settings "$4")
    exec "$here/kafka.sh" start "$2" "$3" "$lines" rlmm.config.remote.log.metadata.topic.replication.factor=1 \
      rlmm.config.remote.log.metadata.topic.min.isr=1 "${@:5}" ;;
  *) exec "$here/kafka.sh" "$@" ;;
esac
