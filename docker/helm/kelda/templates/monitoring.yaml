{{- include "kelda.defaults" . -}}
{{- $monitoring := .Values.monitoring -}}
{{- $name := include "kelda.name" . -}}
{{- $job := printf "%s/%s" .Release.Namespace $name -}}
{{- $metadata := include "kelda.metadata" (list . $name) | fromYaml -}}
{{- $_ := mergeOverwrite $metadata.labels $monitoring.labels -}}

{{- $endpoint := dict "port" "admin" "path" "/metrics" "scheme" (include "kelda.adminScheme" . | lower) -}}
{{- with include "kelda.adminLogin" . | fromYaml -}}
  {{- $_ := mergeOverwrite $endpoint (dict "scheme" "https" "basicAuth" .) -}}
{{- end -}}
{{- if and .Values.tls.enabled (eq $endpoint.scheme "https") -}}
  {{- $ca := dict "secret" (dict "name" (include "kelda.tlsSecret" .) "key" .Values.tls.truststoreKey) -}}
  {{- $_ := set $endpoint "tlsConfig" (dict "ca" $ca "serverName" (include "kelda.service" .)) -}}
{{- end -}}
{{- $_ := mergeOverwrite $endpoint (deepCopy $monitoring.endpoint) -}}
{{- /* The rules select by `job`. A pod's name, unlike its address, survives a restart. */ -}}
{{- $_ := set $endpoint "relabelings" (concat (list
  (dict "action" "replace" "targetLabel" "job" "replacement" $job)
  (dict "action" "replace" "targetLabel" "instance" "sourceLabels" (list "__meta_kubernetes_pod_name")))
  ($endpoint.relabelings | default list)) -}}

{{- if $monitoring.serviceMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata: {{ toJson $metadata }}
spec:
  # Only the headless Service has the port.
  selector:
    matchLabels:
      {{- include "kelda.selector" . | nindent 6 }}
  endpoints: [{{ toJson $endpoint }}]
{{- end }}

{{- if $monitoring.podMonitor.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata: {{ toJson $metadata }}
spec:
  selector:
    matchLabels:
      {{- include "kelda.nodeSelector" . | nindent 6 }}
  podMetricsEndpoints: [{{ toJson $endpoint }}]
{{- end }}

{{- if $monitoring.prometheusRule.enabled }}
{{- /* files/alerts.yml is a copy of docs/ops/alerts.yml. Here each rule sees only this cluster's series. */}}
{{- $rules := .Files.Get "files/alerts.yml" | fromYaml }}
{{- range $rules.groups }}
  {{- range .rules }}
    {{- $scoped := regexReplaceAll "\\b(?:kafka|kelda)_\\w+" .expr "${0}{job=\"kafka\"}" | replace "}{" ", " }}
    {{- $_ := set . "expr" (replace "job=\"kafka\"" (printf "job=%q" $job) $scoped) }}
    {{- $_ := merge .labels (dict "job" $job "namespace" $.Release.Namespace) }}
  {{- end }}
{{- end }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata: {{ toJson $metadata }}
spec:
  {{- toYaml $rules | nindent 2 }}
{{- end }}
