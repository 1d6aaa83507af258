{{- include "kelda.defaults" . -}}
{{- $name := include "kelda.name" . -}}
# Describes the installed revision to the next revision's check, and lists the idle pods.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kelda.metadata" (list . (printf "%s-state" $name)) | nindent 2 }}
data:
  replicas: {{ int .Values.replicas | quote }}
  quorum: {{ include "kelda.quorum" . | quote }}
  tls: {{ .Values.tls.enabled | quote }}
  repair: {{ join " " .Values.repair.pods | quote }}

{{- with $earlier := lookup "v1" "ConfigMap" .Release.Namespace $name }}
{{- $isMounted := false }}
{{- range include "kelda.pods" $ | fromJsonArray }}
  {{- range dig "spec" "volumes" list (lookup "v1" "Pod" $.Release.Namespace .) }}
    {{- $isMounted = or $isMounted (eq (dig "configMap" "name" "" .) $name) }}
  {{- end }}
{{- end }}
{{- if $isMounted }}
---
# The settings of an earlier chart stay unchanged for as long as one of its pods mounts them.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kelda.metadata" (list $ $name) | nindent 2 }}
data: {{ toJson $earlier.data }}
{{- end }}
{{- end }}
