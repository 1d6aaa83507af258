#!/bin/sh
# Finds a broker's rack and external address, and leaves them for configure.sh.
id=${POD_NAME##*-}

if [ -n "${CHART_RACK_LABEL:-}" ]; then
  kelda pod zone --node "$NODE_NAME" --label "$CHART_RACK_LABEL" > /etc/kelda/config/rack
fi

if [ -n "${CHART_EXTERNAL_TYPE:-}" ]; then
  service=$CHART_SERVICE_PREFIX-$id-external
  if [ -n "$CHART_EXTERNAL_HOST" ]; then
    host=$(printf %s "$CHART_EXTERNAL_HOST" | sed "s/{id}/$id/g")
  elif [ "$CHART_EXTERNAL_TYPE" = LoadBalancer ]; then
    host=$(kelda pod address --service "$service")
  else
    host=$(kelda pod address --node "$NODE_NAME" ${CHART_ADDRESS_TYPE:+--type "$CHART_ADDRESS_TYPE"})
  fi
  case $host in *:*) host="[$host]" ;; esac

  if [ "$CHART_EXTERNAL_TYPE" = LoadBalancer ]; then
    port=$CHART_SERVICE_PORT
  elif [ "$CHART_FIRST_NODE_PORT" != 0 ]; then
    port=$((CHART_FIRST_NODE_PORT + id))
  else
    port=$(kelda pod node-port --service "$service")
  fi
  echo "$host:$port" > /etc/kelda/config/external-address
fi
