{{/* Not empty if every client must log in. */}}
{{- define "kelda.requiresLogin" -}}
{{- if or .Values.sasl.enabled (eq .Values.tls.clientAuth "required") }}true{{ end -}}
{{- end -}}

{{/*
Turns the unstated switches of tls, sasl and authorization off, unless other values show that one was meant to be on.
A line that is missing must not open the cluster.
*/}}
{{- define "kelda.settleSwitches" -}}
{{- $values := .Values -}}
{{- $hasCertificates := ne $values.tls.clientAuth "none" -}}
{{- range list
  (list "tls" $values.tls.secretName "tls.secretName is set" "clients connect without TLS")
  (list "sasl" $values.provisioning.users "provisioning.users is set" "clients need no password")
  (list "sasl" (and $values.tls.enabled (kindIs "bool" $values.authorization.enabled) (not $hasCertificates)) "authorization.enabled is set" "every client is anonymous")
  (list "authorization" (and $values.tls.enabled (or $values.sasl.enabled $hasCertificates)) "clients log in" "every user may do everything")
  (list "authorization" $values.authorization.superUsers "authorization.superUsers is set" "every user may do everything") -}}
  {{- if and (index . 1) (not (kindIs "bool" (get $values (first .)).enabled)) -}}
    {{- fail (printf "%s, so set %s.enabled to true, or to false if %s" (index . 2) (first .) (last .)) -}}
  {{- end -}}
{{- end -}}
{{- range list $values.tls $values.sasl $values.authorization -}}
  {{- $_ := set . "enabled" (not (empty .enabled)) -}}
{{- end -}}
{{- end -}}

{{/* Not empty if the chart creates a NetworkPolicy. */}}
{{- define "kelda.hasNetworkPolicy" -}}
{{- $policy := .Values.networkPolicy -}}
{{- $default := or $policy.clients $policy.monitoring (not (include "kelda.requiresLogin" .)) -}}
{{- if ternary $policy.enabled $default (kindIs "bool" $policy.enabled) }}true{{ end -}}
{{- end -}}

{{/* The Secret's entries with the admin login, as a monitor's basicAuth. Empty if metrics need no login, or `config` has one. */}}
{{- define "kelda.adminLogin" -}}
{{- if and (or (include "kelda.requiresLogin" .) .Values.authorization.enabled) (not (hasKey .Values.config "kelda.admin.username")) -}}
{{- $name := printf "%s-monitor" (include "kelda.name" .) -}}
{{- .Values.monitoring.endpoint.basicAuth | default (dict
  "username" (dict "name" $name "key" "username") "password" (dict "name" $name "key" "password")) | toYaml -}}
{{- end -}}
{{- end -}}
