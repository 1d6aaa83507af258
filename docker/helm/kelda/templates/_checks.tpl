{{/* Rejects values that would give a broken or unprotected cluster. */}}
{{- define "kelda.checkValues" -}}
{{- $replicas := int .Values.replicas -}}
{{- if lt $replicas (int .Values.controllers) -}}
  {{- fail "replicas must be at least controllers; for a single node, set both to 1" -}}
{{- end -}}
{{- if and .Values.tls.enabled (not .Values.tls.secretName) -}}
  {{- fail "tls.enabled requires tls.secretName" -}}
{{- end -}}
{{- if not .Values.tls.enabled -}}
  {{- if or .Values.sasl.enabled .Values.authorization.enabled (ne .Values.tls.clientAuth "none") -}}
    {{- fail "sasl, authorization and tls.clientAuth require tls.enabled, which authenticates the nodes" -}}
  {{- end -}}
{{- end -}}
{{- if and (.Values.schemaRegistry).enabled .Values.sasl.enabled (eq .Values.tls.clientAuth "required") -}}
  {{- fail "schemaRegistry cannot require both a password and a certificate: disable sasl or change tls.clientAuth" -}}
{{- end -}}
{{- range .Values.decommissioned -}}
  {{- if lt (int .) $replicas -}}
    {{- fail (printf "decommissioned lists node %d, which replicas=%d would run" (int .) $replicas) -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* Rejects upgrades that would lose data or the quorum. `helm template` cannot check them. */}}
{{- define "kelda.checkUpgrade" -}}
{{- $current := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "kelda.name" .) -}}
{{- if $current -}}
  {{- $controllers := dig "metadata" "annotations" "kelda/controllers" .Values.controllers $current | int -}}
  {{- if ne $controllers (int .Values.controllers) -}}
    {{- fail (printf "controllers must stay %d: the metadata quorum is static" $controllers) -}}
  {{- end -}}
  {{- if ne (dig "metadata" "annotations" "kelda/tls" "" $current) (toString .Values.tls.enabled) -}}
    {{- if and (gt (int $current.spec.replicas) 1) (ne .Values.updateStrategy "OnDelete") -}}
      {{- fail "nodes with and without TLS cannot talk to each other: to change tls.enabled, set updateStrategy=OnDelete and then delete all pods at once" -}}
    {{- end -}}
  {{- end -}}
  {{- $decommissioned := splitList "," (join "," .Values.decommissioned) -}}
  {{- range untilStep (int .Values.replicas) (int $current.spec.replicas) 1 -}}
    {{- if not (has (toString .) $decommissioned) -}}
      {{- fail (printf "node %d may still hold replicas: run `kelda broker decommission %d`, then list it in decommissioned" . .) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end -}}
