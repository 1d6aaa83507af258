{{/* Not empty if a broker reads its Kubernetes node. */}}
{{- define "kelda.readsNode" -}}
{{- $external := .Values.external -}}
{{- if or .Values.rack.enabled (and $external.enabled (eq $external.type "NodePort") (not $external.host)) }}true{{ end -}}
{{- end -}}

{{/* Not empty if a broker reads its external Service. */}}
{{- define "kelda.readsService" -}}
{{- $external := .Values.external -}}
{{- if and $external.enabled (not (ternary $external.firstNodePort $external.host (eq $external.type "NodePort"))) }}true{{ end -}}
{{- end -}}

{{- define "kelda.readsApi" -}}
{{ include "kelda.readsNode" . }}{{ include "kelda.readsService" . }}
{{- end -}}

{{/* The brokers' ServiceAccount, or nothing for that of the namespace. */}}
{{- define "kelda.serviceAccount" -}}
{{- .Values.serviceAccountName | default (include "kelda.readsApi" . | empty | ternary "" (include "kelda.name" .)) -}}
{{- end -}}

{{/* The brokers' init container. Only it gets an API token. */}}
{{- define "kelda.discover" -}}
name: discover
{{ include "kelda.container" . }}
{{ include "kelda.command" (list . "discover") }}
env:
  - name: POD_NAME
    valueFrom:
      fieldRef: {fieldPath: metadata.name}
  - name: NODE_NAME
    valueFrom:
      fieldRef: {fieldPath: spec.nodeName}
  {{- if .Values.rack.enabled }}
  - {name: CHART_RACK_LABEL, value: {{ .Values.rack.label | quote }}}
  {{- end }}
  {{- with .Values.external }}
  {{- if .enabled }}
  {{- include "kelda.variables" (dict
    "CHART_EXTERNAL_TYPE" .type "CHART_EXTERNAL_HOST" .host "CHART_SERVICE_PORT" (int .port) "CHART_ADDRESS_TYPE" .addressType
    "CHART_FIRST_NODE_PORT" (int .firstNodePort) "CHART_SERVICE_PREFIX" (include "kelda.prefix" $)) | trim | nindent 2 }}
  {{- end }}
  {{- end }}
resources:
  {{- toYaml .Values.resources | nindent 2 }}
volumeMounts:
  - {name: config, mountPath: /etc/kelda/config}
  {{- if include "kelda.readsApi" . }}
  - {name: discovery-token, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
  {{- end }}
{{- end -}}

{{- define "kelda.discoveryToken" -}}
name: discovery-token
projected:
  sources:
    - serviceAccountToken: {path: token}
    - configMap:
        name: kube-root-ca.crt
        items: [{key: ca.crt, path: ca.crt}]
    - downwardAPI:
        items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]
{{- end -}}
