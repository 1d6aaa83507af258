{{/* The name of every object. A StatefulSet's name may have 52 characters. */}}
{{- define "kelda.name" -}}
{{- contains "kelda" .Release.Name | ternary .Release.Name (printf "%s-kelda" .Release.Name) | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{/* The DNS suffix of the pods. */}}
{{- define "kelda.domain" -}}
{{ include "kelda.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{- define "kelda.selector" -}}
app.kubernetes.io/name: kelda
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "kelda.labels" -}}
{{ include "kelda.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end -}}
