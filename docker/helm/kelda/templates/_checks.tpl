{{/* Rejects values that would give a broken or unprotected cluster. */}}
{{- define "kelda.checkValues" -}}
{{- $replicas := int .Values.replicas -}}
{{- if .Values.separateControllers.enabled -}}
  {{- if or (lt $replicas 3) (gt $replicas 1000) -}}
    {{- fail "separateControllers requires between 3 and 1000 replicas" -}}
  {{- end -}}
{{- else if lt $replicas (int .Values.controllers) -}}
  {{- fail "replicas must be at least controllers; for a single node, set both to 1" -}}
{{- end -}}
{{- if and .Values.tls.enabled (not .Values.tls.secretName) (not .Values.tls.certManager.enabled) -}}
  {{- fail "tls.enabled requires tls.secretName or tls.certManager.enabled" -}}
{{- end -}}
{{- if not .Values.tls.enabled -}}
  {{- if or .Values.sasl.enabled .Values.authorization.enabled (ne .Values.tls.clientAuth "none") -}}
    {{- fail "sasl, authorization and tls.clientAuth require tls.enabled, which authenticates the nodes" -}}
  {{- end -}}
{{- end -}}
{{- if and .Values.schemaRegistry.enabled .Values.sasl.enabled (eq .Values.tls.clientAuth "required") -}}
  {{- fail "schemaRegistry cannot require both a password and a certificate: disable sasl or change tls.clientAuth" -}}
{{- end -}}
{{- range .Values.decommissioned -}}
  {{- if lt (int .) $replicas -}}
    {{- fail (printf "decommissioned lists node %d, which replicas=%d would run" (int .) $replicas) -}}
  {{- end -}}
{{- end -}}
{{- range .Values.repair.pods -}}
  {{- if not (include "kelda.pods" $ | fromJsonArray | has .) -}}
    {{- fail (printf "repair.pods lists %s, which is not a pod of this release, such as %s-0" . (include "kelda.name" $)) -}}
  {{- end -}}
{{- end -}}
{{- range keys .Values.commonLabels .Values.podLabels .Values.jobs.podLabels .Values.monitoring.labels -}}
  {{- if regexMatch "^(kelda/|app\\.kubernetes\\.io/(name|instance|version|managed-by)$)" . -}}
    {{- fail (printf "the chart sets the label %s" .) -}}
  {{- end -}}
{{- end -}}
{{- if and .Values.monitoring.serviceMonitor.enabled .Values.monitoring.podMonitor.enabled -}}
  {{- fail "monitoring.serviceMonitor and monitoring.podMonitor would scrape each node twice: enable only one" -}}
{{- end -}}
{{- end -}}

{{/* Rejects upgrades that would lose data or the quorum. A rollback and `helm template` leave that to the Job in check.yaml. */}}
{{- define "kelda.checkUpgrade" -}}
{{- $current := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "kelda.name" .) -}}
{{- $decommissioned := splitList "," (join "," .Values.decommissioned) -}}
{{- $separate := .Values.separateControllers.enabled -}}
{{- if $current -}}
  {{- if ne (dig "metadata" "annotations" "kelda/separate-controllers" "false" $current) (toString $separate) -}}
    {{- fail (printf "separateControllers.enabled must stay %t: the metadata quorum is static" (not $separate)) -}}
  {{- end -}}
  {{- $controllers := dig "metadata" "annotations" "kelda/controllers" .Values.controllers $current | int -}}
  {{- if ne $controllers (int .Values.controllers) -}}
    {{- fail (printf "controllers must stay %d: the metadata quorum is static" $controllers) -}}
  {{- end -}}
  {{- if ne (dig "metadata" "annotations" "kelda/tls" "" $current) (toString .Values.tls.enabled) -}}
    {{- if and (gt (int $current.spec.replicas) 1) (ne .Values.updateStrategy "OnDelete") -}}
      {{- fail "nodes with and without TLS cannot talk to each other: to change tls.enabled, set updateStrategy=OnDelete and then delete all pods at once" -}}
    {{- end -}}
  {{- end -}}
  {{- range untilStep (int .Values.replicas) (int $current.spec.replicas) 1 -}}
    {{- if not (has (toString .) $decommissioned) -}}
      {{- fail (printf "node %d may still hold replicas: run `kelda broker decommission %d`, then list it in decommissioned" . .) -}}
    {{- end -}}
  {{- end -}}
{{- else -}}
  {{- /* The volumes of an uninstalled release remain. */ -}}
  {{- $claim := printf "data-%s-%%d" (include "kelda.name" .) -}}
  {{- $hasBroker := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf $claim 0) -}}
  {{- $hasController := lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-controller-0" (include "kelda.prefix" .)) -}}
  {{- if and $hasBroker (ne (not (empty $hasController)) $separate) -}}
    {{- fail (printf "the existing volumes belong to a cluster with separateControllers.enabled=%t" (not $separate)) -}}
  {{- end -}}
  {{- $next := int .Values.replicas -}}
  {{- if and (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf $claim $next)) (not (has (toString $next) $decommissioned)) -}}
    {{- fail (printf "the volume %s may still hold replicas: raise replicas, or list node %d in decommissioned" (printf $claim $next) $next) -}}
  {{- end -}}
{{- end -}}
{{- end -}}
