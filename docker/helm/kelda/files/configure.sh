#!/bin/sh
# Writes the node's server.properties and client.properties. The pod template supplies the CHART_ variables.
config=/etc/kelda/config
ordinal=${POD_NAME##*-}
id=$((CHART_FIRST_ID + ordinal))
host=$POD_NAME.$CHART_DOMAIN

roles='' listeners='' advertised=''
if [ "$CHART_IS_BROKER" = true ]; then
  roles=broker
  listeners=CLIENT://:9092,INTERNAL://:9091
  advertised=CLIENT://$host:9092,INTERNAL://$host:9091
fi
if [ -s $config/external-address ]; then
  CHART_EXTERNAL_ADDRESS=$(cat $config/external-address)
fi
if [ -n "${CHART_EXTERNAL_ADDRESS:-}" ]; then
  listeners=$listeners,EXTERNAL://:9094
  advertised=$advertised,EXTERNAL://$CHART_EXTERNAL_ADDRESS
fi
if [ "$ordinal" -lt "$CHART_VOTERS" ]; then
  roles=${roles:+$roles,}controller
  listeners=${listeners:+$listeners,}CONTROLLER://:9093
  advertised=${advertised:-CONTROLLER://$host:9093}
fi

shared=$CHART_SERVER_PROPERTIES
if [ "$roles" = controller ]; then
  # A controller would warn about the client authentication of listeners that it lacks.
  shared=$(printf '%s\n' "$shared" | grep -Ev '^listener\.name\.(client|internal|external)\.ssl\.(client\.auth|principal\.mapping\.rules)=')
fi

{
  printf '%s\n' "$shared" "node.id=$id" "process.roles=$roles" "listeners=$listeners" \
    "advertised.listeners=$advertised" kelda.admin.listener=0.0.0.0:9404
  if [ -n "${CHART_ADMIN_USERNAME:-}${CHART_ADMIN_PASSWORD:-}" ]; then
    printf '%s\n' "kelda.admin.username=${CHART_ADMIN_USERNAME:-}" "kelda.admin.password=${CHART_ADMIN_PASSWORD:-}" | sed 's/\\/&&/g'
  fi
  if [ -s $config/rack ]; then
    printf 'broker.rack=%s\n' "$(cat $config/rack)"
  fi
  if [ -n "${CHART_MEMORY_REQUEST:-}" ]; then
    # The broker's default share, and its minimum.
    budget=$((CHART_MEMORY_REQUEST * 2 / 5))
    echo "kelda.memory.bytes=$((budget < 33554432 ? 33554432 : budget))"
  fi
} > $config/server.properties

printf '%s\n' "$CHART_CLIENT_PROPERTIES" > $config/client.properties
