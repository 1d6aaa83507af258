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

{
  printf '%s\n' "$CHART_SERVER_PROPERTIES" "node.id=$id" "process.roles=$roles" "listeners=$listeners" \
    "advertised.listeners=$advertised" kelda.admin.listener=0.0.0.0:9404
  if [ -s $config/rack ]; then
    printf 'broker.rack=%s\n' "$(cat $config/rack)"
  fi
  if [ -n "${CHART_MEMORY_REQUEST:-}" ]; then
    # The broker's default share, and its minimum.
    budget=$((CHART_MEMORY_REQUEST * 2 / 5))
    echo "kelda.memory.bytes=$((budget < 33554432 ? 33554432 : budget))"
  fi
} > $config/server.properties

# The pod's own name is in its /etc/hosts, and in the certificate.
printf '%s\n' "$CHART_CLIENT_PROPERTIES" "kelda.admin.url=$CHART_ADMIN_SCHEME://$host:9404" > $config/client.properties
