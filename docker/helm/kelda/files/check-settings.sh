#!/bin/sh
# Validates the settings that configure.sh has written.
if ! kelda pod --help > /dev/null 2>&1; then
  echo "The settings were not validated, because the image is older than the chart."
elif [ -n "${CHART_ISSUED_KEY_STORE:-}" ] && [ ! -e "$CHART_ISSUED_KEY_STORE" ]; then
  echo "The settings were not validated, because cert-manager issues the certificate only after this check."
else
  kelda serve --check /etc/kelda/config/server.properties
fi
