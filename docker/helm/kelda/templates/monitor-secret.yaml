{{- include "kelda.defaults" . -}}
{{- $login := include "kelda.adminLogin" . | fromYaml -}}
{{- if and $login (not .Values.monitoring.endpoint.basicAuth) -}}
{{- $name := $login.password.name -}}
# The admin login, with which Prometheus reads the metrics. An upgrade keeps the password.
apiVersion: v1
kind: Secret
metadata:
  {{- include "kelda.metadata" (list . $name) | nindent 2 }}
type: kubernetes.io/basic-auth
data:
  username: {{ b64enc "monitor" }}
  password: {{ lookup "v1" "Secret" .Release.Namespace $name | dig "data" "password" (randAlphaNum 32 | b64enc) }}
{{- end }}
