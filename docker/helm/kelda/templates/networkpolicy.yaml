{{- include "kelda.defaults" . -}}
{{- $policy := .Values.networkPolicy -}}
{{- if include "kelda.hasNetworkPolicy" . -}}
{{- $nodes := dict "matchLabels" (include "kelda.nodeSelector" . | fromYaml) -}}
{{- $namespace := list (dict "podSelector" dict) -}}
{{- $scrapers := $namespace -}}
{{- if and (not $policy.enabled) (or .Values.monitoring.serviceMonitor.enabled .Values.monitoring.podMonitor.enabled) -}}
  {{- /* A monitor asks for a scrape, and Prometheus usually runs in another namespace. */ -}}
  {{- $isPrometheus := dict "key" "app.kubernetes.io/name" "operator" "In" "values" (list "prometheus" "prometheus-agent") -}}
  {{- $scrapers = append $scrapers (dict "namespaceSelector" dict "podSelector" (dict "matchExpressions" (list $isPrometheus))) -}}
{{- end -}}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "kelda.metadata" (list . (include "kelda.name" .)) | nindent 2 }}
spec:
  podSelector: {{ toJson $nodes }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - podSelector: {{ toJson $nodes }}
        - podSelector:
            matchLabels:
              {{- include "kelda.jobSelector" . | nindent 14 }}
    - from: {{ $policy.clients | default $namespace | toJson }}
      ports:
        - port: 9092
        {{- if .Values.schemaRegistry.enabled }}
        - port: 8081
        {{- end }}
    - from: {{ $policy.monitoring | default $scrapers | toJson }}
      ports: [{port: 9404}]
    {{- if .Values.external.enabled }}
    # A Service may replace the source address of an external client.
    - ports: [{port: 9094}]
    {{- end }}
{{- end }}
