{{/* A map as a Java properties file. toJson keeps large numbers out of exponent notation. */}}
{{- define "kelda.properties" -}}
{{- range $name, $value := . -}}
{{ $name }}={{ kindIs "string" $value | ternary (toString $value | replace "\\" "\\\\" | replace "\n" "\\n" | replace "\r" "\\r") (toJson $value) }}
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

{{/*
The settings that all nodes share; files/configure.sh adds each node's own.
They do not depend on `replicas`, so scaling restarts no pod.
*/}}
{{- define "kelda.serverProperties" -}}
{{- $tls := .Values.tls -}}
{{- $internal := ternary "SSL" "PLAINTEXT" $tls.enabled -}}
{{- $client := ternary "SASL_SSL" $internal .Values.sasl.enabled -}}
{{- $voters := list -}}
{{- range $group := include "kelda.groups" . | fromJsonArray -}}
  {{- range until (int $group.voters) -}}
    {{- $voters = append $voters (printf "%d@%s-%d.%s:9093" (add $group.firstId .) $group.name . (include "kelda.domain" $)) -}}
  {{- end -}}
{{- end -}}
{{- $protocols := printf "CLIENT:%s,INTERNAL:%s,CONTROLLER:%s" $client $internal $internal -}}
{{- if .Values.external.enabled -}}
  {{- $protocols = printf "%s,EXTERNAL:%s" $protocols $client -}}
{{- end -}}

{{- /* log.dirs is a subdirectory, because the root of a volume may contain lost+found. */ -}}
{{- $managed := merge (include "kelda.stores" . | fromYaml) (dict
  "controller.quorum.voters" (join "," $voters)
  "controller.listener.names" "CONTROLLER"
  "inter.broker.listener.name" "INTERNAL"
  "listener.security.protocol.map" $protocols
  "kelda.safe.stop.timeout.ms" (mul .Values.safeStopSeconds 1000)
  "log.dirs" "/var/lib/kafka/data/log") -}}
{{- if $tls.enabled -}}
  {{- $_ := set $managed "listener.name.client.ssl.client.auth" $tls.clientAuth -}}
  {{- $_ := set $managed "listener.name.internal.ssl.client.auth" "required" -}}
  {{- $_ := set $managed "listener.name.controller.ssl.client.auth" "required" -}}
  {{- if .Values.external.enabled -}}
    {{- $_ := set $managed "listener.name.external.ssl.client.auth" $tls.clientAuth -}}
  {{- end -}}
{{- end -}}
{{- if .Values.sasl.enabled -}}
  {{- $_ := set $managed "sasl.enabled.mechanisms" (join "," .Values.sasl.mechanisms) -}}
{{- end -}}
{{- if .Values.authorization.enabled -}}
  {{- $_ := set $managed "authorizer.class.name" "org.apache.kafka.metadata.authorizer.StandardAuthorizer" -}}
  {{- $_ := set $managed "super.users" (prepend .Values.authorization.superUsers (printf "User:%s" $tls.subject) | join ";") -}}
{{- end -}}
{{- with .Values.tiered.url -}}
  {{- $_ := set $managed "kelda.remote.storage.url" . -}}
{{- end -}}
{{- if .Values.tiered.environmentCredentials -}}
  {{- $_ := set $managed "kelda.remote.storage.environment.credentials" true -}}
{{- end -}}
{{- if .Values.mirror.secretName -}}
  {{- $_ := set $managed "kelda.mirror.dir" "/etc/kelda/mirrors" -}}
{{- end -}}
{{- if .Values.schemaRegistry.enabled -}}
  {{- $_ := set $managed "kelda.schema.registry.listener" "0.0.0.0:8081" -}}
  {{- if $tls.enabled -}}
    {{- $_ := set $managed "kelda.schema.registry.security.protocol" "SSL" -}}
    {{- /* With SASL, a certificate of the CA must not replace the password. */ -}}
    {{- $_ := set $managed "listener.name.kelda_schema_registry.ssl.client.auth" (ternary "none" $tls.clientAuth .Values.sasl.enabled) -}}
  {{- end -}}
{{- end -}}

{{- $own := list "node.id" "broker.id" "process.roles" "listeners" "advertised.listeners" "kelda.admin.listener" -}}
{{- if .Values.rack.enabled -}}
  {{- $own = append $own "broker.rack" -}}
{{- end -}}
{{- range concat (keys $managed | sortAlpha) $own -}}
  {{- if hasKey $.Values.config . -}}
    {{- fail (printf "config must not contain %s, which the chart sets" .) -}}
  {{- end -}}
{{- end -}}

{{- $defaults := dict -}}
{{- if .Values.separateControllers.enabled -}}
  {{- /* There are at least three brokers, which the controllers cannot know before they start. */ -}}
  {{- $_ := set $defaults "default.replication.factor" 3 -}}
{{- end -}}
{{- if $tls.enabled -}}
  {{- /* The web console accepts passwords. */ -}}
  {{- $_ := set $defaults "kelda.admin.security.protocol" "SSL" -}}
  {{- /* Kubernetes rotates and collects this output, and no volume fills up. */ -}}
  {{- $_ := set $defaults "kelda.audit.log.file" "/dev/stdout" -}}
{{- end -}}
{{- /* With ACLs and mapping rules in config, tls.subject is a mapped name and not a subject. */ -}}
{{- $isMapped := and .Values.authorization.enabled (hasKey .Values.config "ssl.principal.mapping.rules") -}}
{{- if and .Values.sasl.enabled (not $isMapped) -}}
  {{- /* These listeners ask for no password, so they admit no other certificate of the CA. */ -}}
  {{- $rule := printf "RULE:^(%s)$/$1/" (regexQuoteMeta $tls.subject | replace "/" "\\/") -}}
  {{- $_ := set $defaults "listener.name.internal.ssl.principal.mapping.rules" $rule -}}
  {{- $_ := set $defaults "listener.name.controller.ssl.principal.mapping.rules" $rule -}}
{{- end -}}
{{- if .Values.schemaRegistry.enabled -}}
  {{- /* Clients reach the registry by the name of the client Service. */ -}}
  {{- $hosts := list (include "kelda.service" .) (get .Values.config "kelda.console.hosts") -}}
  {{- $_ := set $managed "kelda.console.hosts" (compact $hosts | join ",") -}}
{{- end -}}
{{- include "kelda.properties" (mergeOverwrite $defaults .Values.config $managed) -}}
{{- end -}}

{{- define "kelda.adminScheme" -}}
{{- include "kelda.serverProperties" . | splitList "\n" | has "kelda.admin.security.protocol=SSL" | ternary "HTTPS" "HTTP" -}}
{{- end -}}

{{/* Commands that run in a pod connect to the internal listener, as the node's principal. */}}
{{- define "kelda.clientProperties" -}}
{{- $servers := list -}}
{{- range until (ternary 3 .Values.controllers .Values.separateControllers.enabled | int) -}}
  {{- $servers = append $servers (printf "%s-%d.%s:9091" (include "kelda.name" $) . (include "kelda.domain" $)) -}}
{{- end -}}
{{- include "kelda.properties" (merge (include "kelda.stores" . | fromYaml) (dict
  "bootstrap.servers" (join "," $servers)
  "security.protocol" (ternary "SSL" "PLAINTEXT" .Values.tls.enabled))) -}}
{{- end -}}
