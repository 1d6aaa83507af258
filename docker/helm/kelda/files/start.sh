#!/bin/sh
# Runs the node, after configure.sh. The arguments are those of `kelda restore`.
idle() {
  trap 'exit 0' TERM
  while :; do sleep 1; done
}

case " ${CHART_REPAIR_PODS:-} " in *" $POD_NAME "*)
  echo "repair.pods lists $POD_NAME, so the node does not start. Its log directory is /var/lib/kafka/data/log."
  idle
  ;;
esac
if [ "${CHART_RESTORE:-}" = true ]; then
  kelda restore /etc/kelda/config/server.properties "$@" || echo "kelda restore failed"
  idle
fi
exec kelda serve /etc/kelda/config/server.properties
