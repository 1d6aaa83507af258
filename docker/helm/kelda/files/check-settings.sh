#!/bin/sh
# Validates the settings that configure.sh has written.
if ! kelda pod --help > /dev/null 2>&1; then
  echo "The settings were not validated, because the image is older than the chart."
elif [ -n "${CHART_ISSUED_KEY_STORE:-}" ] && [ ! -e "$CHART_ISSUED_KEY_STORE" ]; then
  echo "A temporary certificate stands in, because cert-manager issues the real one only after this check."
  files=/etc/kelda/config/temporary
  kelda security init $files > /dev/null
  kelda serve --check /etc/kelda/config/server.properties \
    --override ssl.keystore.location=$files/node-1/keystore.pem --override ssl.truststore.location=$files/ca.pem
else
  kelda serve --check /etc/kelda/config/server.properties
fi
