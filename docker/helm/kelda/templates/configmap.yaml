apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "kelda.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "kelda.labels" . | nindent 4 }}
data:
  server.properties: |
    {{- include "kelda.serverProperties" . | trim | nindent 4 }}
  client.properties: |
    {{- include "kelda.clientProperties" . | trim | nindent 4 }}
