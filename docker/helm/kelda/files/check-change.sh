#!/bin/sh
# Refuses a revision that would lose data or the quorum. The CHART_ variables describe the target revision.
# The CURRENT_ variables come from the ConfigMap of the installed revision, and are unset without one.
refuse() {
  echo "$*" >&2
  echo "If this was a rollback, unlock the release: run helm rollback with the revision that helm history lists as deployed." >&2
  exit 1
}

printf '%s\n' "$CHART_CLIENT_PROPERTIES" > /etc/kelda/config/client.properties

if [ "${CURRENT_QUORUM:-$CHART_QUORUM}" != "$CHART_QUORUM" ]; then
  refuse "The metadata quorum is static: its voters must stay $CURRENT_QUORUM, and cannot become $CHART_QUORUM."
fi

# A cluster that is down, or that already uses the target's protocol, has nothing to lose.
if [ "${CURRENT_TLS:-$CHART_TLS}" != "$CHART_TLS" ] && [ "$CHART_ROLLS" = true ] &&
  nc -z -w 3 "$CHART_SERVICE" 9092 2> /dev/null && ! kelda topic list --timeout 5 > /dev/null 2>&1; then
  refuse "Nodes with and without TLS cannot talk to each other: change tls.enabled by an upgrade with updateStrategy=OnDelete."
fi

# The DNS record also reveals a pod that Helm does not know of. Only a removal needs the cluster to be up.
if [ "${CURRENT_REPLICAS:-0}" -gt "$CHART_REPLICAS" ] || getent hosts "$CHART_FIRST_REMOVED_HOST." > /dev/null; then
  kelda pod --help > /dev/null 2>&1 ||
    refuse "This revision removes brokers, and its image is too old to check them. Decommission them, then pass --no-hooks."
  kelda pod check-removal --keep "$CHART_REPLICAS" ||
    refuse "This revision has $CHART_REPLICAS brokers, and the others may still hold replicas. Nothing was changed."
fi
