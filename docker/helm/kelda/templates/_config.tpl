{{/* A map as a Java properties file. toJson keeps large numbers out of exponent notation. */}}
{{- define "kelda.properties" -}}
{{- range $name, $value := . -}}
{{ $name }}={{ kindIs "string" $value | ternary (toString $value | replace "\\" "\\\\" | replace "\n" "\\n") (toJson $value) }}
{{ end -}}
{{- end -}}

{{/* The key store and trust store of a node, and of the commands that run in its pod. */}}
{{- define "kelda.stores" -}}
{{- if .Values.tls.enabled -}}
ssl.keystore.type: PEM
ssl.keystore.location: /etc/kelda/tls/{{ .Values.tls.keystoreKey }}
ssl.truststore.type: PEM
ssl.truststore.location: /etc/kelda/tls/{{ .Values.tls.truststoreKey }}
{{- end -}}
{{- end -}}

{{/* The settings that all nodes share. They do not depend on `replicas`, so scaling restarts no pod. */}}
{{- define "kelda.serverProperties" -}}
{{- $tls := .Values.tls -}}
{{- $internal := ternary "SSL" "PLAINTEXT" $tls.enabled -}}
{{- $client := ternary "SASL_SSL" $internal .Values.sasl.enabled -}}
{{- $voters := list -}}
{{- range until (int .Values.controllers) -}}
  {{- $voters = append $voters (printf "%d@%s-%d.%s:9093" . (include "kelda.name" $) . (include "kelda.domain" $)) -}}
{{- end -}}

{{- /* log.dirs is a subdirectory, because the root of a volume may contain lost+found. */ -}}
{{- $managed := merge (include "kelda.stores" . | fromYaml) (dict
  "controller.quorum.voters" (join "," $voters)
  "controller.listener.names" "CONTROLLER"
  "inter.broker.listener.name" "INTERNAL"
  "listener.security.protocol.map" (printf "CLIENT:%s,INTERNAL:%s,CONTROLLER:%s" $client $internal $internal)
  "log.dirs" "/var/lib/kafka/data/log") -}}
{{- if $tls.enabled -}}
  {{- $_ := set $managed "listener.name.client.ssl.client.auth" $tls.clientAuth -}}
  {{- $_ := set $managed "listener.name.internal.ssl.client.auth" "required" -}}
  {{- $_ := set $managed "listener.name.controller.ssl.client.auth" "required" -}}
{{- end -}}
{{- if .Values.sasl.enabled -}}
  {{- $_ := set $managed "sasl.enabled.mechanisms" (join "," .Values.sasl.mechanisms) -}}
{{- end -}}
{{- if .Values.authorization.enabled -}}
  {{- $_ := set $managed "authorizer.class.name" "org.apache.kafka.metadata.authorizer.StandardAuthorizer" -}}
  {{- $_ := set $managed "super.users" (prepend .Values.authorization.superUsers (printf "User:%s" $tls.subject) | join ";") -}}
{{- end -}}
{{- /* With --reuse-values, a release of an earlier chart has no `tiered`. */ -}}
{{- with (.Values.tiered).url -}}
  {{- $_ := set $managed "kelda.remote.storage.url" . -}}
{{- end -}}
{{- if (.Values.tiered).environmentCredentials -}}
  {{- $_ := set $managed "kelda.remote.storage.environment.credentials" true -}}
{{- end -}}
{{- if (.Values.mirror).secretName -}}
  {{- $_ := set $managed "kelda.mirror.dir" "/etc/kelda/mirrors" -}}
{{- end -}}
{{- if (.Values.schemaRegistry).enabled -}}
  {{- $_ := set $managed "kelda.schema.registry.listener" "0.0.0.0:8081" -}}
  {{- if $tls.enabled -}}
    {{- $_ := set $managed "kelda.schema.registry.security.protocol" "SSL" -}}
    {{- /* With SASL, a certificate of the CA must not replace the password. */ -}}
    {{- $_ := set $managed "listener.name.kelda_schema_registry.ssl.client.auth" (ternary "none" $tls.clientAuth .Values.sasl.enabled) -}}
  {{- end -}}
{{- end -}}

{{- range concat (keys $managed | sortAlpha) (list "node.id" "broker.id" "process.roles" "listeners" "advertised.listeners" "kelda.admin.listener") -}}
  {{- if hasKey $.Values.config . -}}
    {{- fail (printf "config must not contain %s, which the chart sets" .) -}}
  {{- end -}}
{{- end -}}

{{- $factor := min 3 (int .Values.controllers) -}}
{{- $defaults := dict "default.replication.factor" $factor "min.insync.replicas" (min 2 $factor) -}}
{{- if $tls.enabled -}}
  {{- /* The web console accepts passwords. */ -}}
  {{- $_ := set $defaults "kelda.admin.security.protocol" "SSL" -}}
{{- end -}}
{{- /* With ACLs and mapping rules in config, tls.subject is a mapped name and not a subject. */ -}}
{{- $isMapped := and .Values.authorization.enabled (hasKey .Values.config "ssl.principal.mapping.rules") -}}
{{- if and .Values.sasl.enabled (not $isMapped) -}}
  {{- /* These listeners ask for no password, so they admit no other certificate of the CA. */ -}}
  {{- $rule := printf "RULE:^(%s)$/$1/" (regexQuoteMeta $tls.subject | replace "/" "\\/") -}}
  {{- $_ := set $defaults "listener.name.internal.ssl.principal.mapping.rules" $rule -}}
  {{- $_ := set $defaults "listener.name.controller.ssl.principal.mapping.rules" $rule -}}
{{- end -}}
{{- include "kelda.properties" (mergeOverwrite $defaults .Values.config $managed) -}}
{{- end -}}

{{- define "kelda.adminScheme" -}}
{{- include "kelda.serverProperties" . | splitList "\n" | has "kelda.admin.security.protocol=SSL" | ternary "HTTPS" "HTTP" -}}
{{- end -}}

{{/* Commands that run in a pod connect to the internal listener, as the node's principal. */}}
{{- define "kelda.clientProperties" -}}
{{- $servers := list -}}
{{- range until (int .Values.controllers) -}}
  {{- $servers = append $servers (printf "%s-%d.%s:9091" (include "kelda.name" $) . (include "kelda.domain" $)) -}}
{{- end -}}
{{- include "kelda.properties" (merge (include "kelda.stores" . | fromYaml) (dict
  "bootstrap.servers" (join "," $servers)
  "security.protocol" (ternary "SSL" "PLAINTEXT" .Values.tls.enabled))) -}}
{{- end -}}

{{/* Derives the node's id, roles and addresses from the name of its pod. */}}
{{- define "kelda.start" -}}
id=${POD_NAME##*-}
host=$POD_NAME.{{ include "kelda.domain" . }}
roles=broker
listeners=CLIENT://:9092,INTERNAL://:9091
if [ "$id" -lt {{ int .Values.controllers }} ]; then
  roles=broker,controller
  listeners=$listeners,CONTROLLER://:9093
fi
{{- if (.Values.restore).enabled }}
kelda restore /etc/kelda/config/server.properties {{- range .Values.restore.arguments }} {{ squote . }}{{ end }} \
{{- else }}
exec kelda serve /etc/kelda/config/server.properties \
{{- end }}
  --override "node.id=$id" \
  --override "process.roles=$roles" \
  --override "listeners=$listeners" \
  --override "advertised.listeners=CLIENT://$host:9092,INTERNAL://$host:9091" \
  --override kelda.admin.listener=0.0.0.0:9404
{{- if (.Values.restore).enabled }} || echo "kelda restore failed"
trap exit TERM
while :; do sleep 1; done
{{- end }}
{{- end -}}
