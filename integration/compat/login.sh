#!/usr/bin/env bash
# Creates a user with ACLs for the registry's clients, and writes a COMPAT_SECURITY directory:
# login.sh CA-FILE DIRECTORY
# `kelda`, or KELDA_BIN, must connect as a super user.
set -euo pipefail
kelda=${KELDA_BIN:-kelda}
user=compat-$RANDOM$RANDOM
password=$("$kelda" user create "$user" --generate)
grep -v '^#' "$(dirname "$0")/registry-clients.tsv" | while IFS=$'\t' read -r client _; do
  "$kelda" acl allow "$user" --producer --consumer --prefixed --topic "$client-" --group "$client-"
done

mkdir -p "$2"
cp "$1" "$2/ca.pem"
cat > "$2/settings.json" << END
{"protocol": "SASL_SSL", "ca": "$2/ca.pem", "mechanism": "SCRAM-SHA-512", "user": "$user", "password": "$password"}
END
cat > "$2/librdkafka.properties" << END
security.protocol=SASL_SSL
ssl.ca.location=$2/ca.pem
sasl.mechanism=SCRAM-SHA-512
sasl.username=$user
sasl.password=$password
END
