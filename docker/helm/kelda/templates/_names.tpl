{{/* The name of the brokers' StatefulSet, and the start of other names. A StatefulSet's name may have 52 characters. */}}
{{- define "kelda.name" -}}
{{- contains "kelda" .Release.Name | ternary .Release.Name (printf "%s-kelda" .Release.Name) | trunc 52 | trimSuffix "-" -}}
{{- end -}}

{{/* The start of names with a long suffix. */}}
{{- define "kelda.prefix" -}}
{{- include "kelda.name" . | trunc 41 | trimSuffix "-" -}}
{{- end -}}

{{/* The name of an object outside namespaces. */}}
{{- define "kelda.globalName" -}}
{{ include "kelda.name" . }}.{{ .Release.Namespace }}
{{- end -}}

{{/* The DNS name of the client Service. */}}
{{- define "kelda.service" -}}
{{ include "kelda.name" . }}.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{/* The DNS suffix of the pods. */}}
{{- define "kelda.domain" -}}
{{ include "kelda.name" . }}-nodes.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end -}}

{{- define "kelda.tlsSecret" -}}
{{- .Values.tls.secretName | default (printf "%s-tls" (include "kelda.name" .)) -}}
{{- end -}}

{{/* Selects the brokers. */}}
{{- define "kelda.selector" -}}
app.kubernetes.io/name: kelda
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{/* Selects the brokers and the separate controllers. The pods of an earlier chart lack the label kelda/cluster. */}}
{{- define "kelda.nodeSelector" -}}
{{- if .Values.separateControllers.enabled -}}
kelda/cluster: {{ include "kelda.name" . | quote }}
{{- else -}}
{{ include "kelda.selector" . }}
{{- end -}}
{{- end -}}

{{/* Selects the Jobs' pods. They have no instance label, which users select the nodes by. */}}
{{- define "kelda.jobSelector" -}}
app.kubernetes.io/name: kelda-job
kelda/job-of: {{ include "kelda.name" . | quote }}
{{- end -}}

{{- define "kelda.labels" -}}
{{ include "kelda.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- with .Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{/* The name, namespace and labels of an object. Takes the root and the name. */}}
{{- define "kelda.metadata" -}}
name: {{ last . }}
namespace: {{ (first .).Release.Namespace | quote }}
labels:
  {{- include "kelda.labels" (first .) | nindent 2 }}
{{- end -}}
