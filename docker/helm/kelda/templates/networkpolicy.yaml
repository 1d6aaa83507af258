{{- include "kelda.defaults" . -}}
{{- $policy := .Values.networkPolicy -}}
{{- if $policy.enabled -}}
{{- $nodes := dict "matchLabels" (include "kelda.nodeSelector" . | fromYaml) -}}
{{- $namespace := list (dict "podSelector" dict) -}}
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
    - from: {{ $policy.monitoring | default $namespace | toJson }}
      ports: [{port: 9404}]
    {{- if .Values.external.enabled }}
    # A Service may replace the source address of an external client.
    - ports: [{port: 9094}]
    {{- end }}
{{- end }}
