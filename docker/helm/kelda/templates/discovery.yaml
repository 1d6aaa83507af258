{{- /* The rights of the brokers' init container. */ -}}
{{- include "kelda.defaults" . -}}
{{- $name := include "kelda.name" . -}}
{{- $subjects := list (dict "kind" "ServiceAccount" "name" (include "kelda.serviceAccount" .) "namespace" .Release.Namespace) -}}
{{- if and (include "kelda.readsApi" .) (not .Values.serviceAccountName) }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "kelda.metadata" (list . $name) | nindent 2 }}
automountServiceAccountToken: false
{{- end }}

{{- if include "kelda.readsService" . }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "kelda.metadata" (list . (printf "%s-discovery" $name)) | nindent 2 }}
rules:
  - apiGroups: [""]
    resources: [services]
    verbs: [get]
    resourceNames:
      {{- range until (int .Values.replicas) }}
      - {{ include "kelda.prefix" $ }}-{{ . }}-external
      {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "kelda.metadata" (list . (printf "%s-discovery" $name)) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}-discovery}
subjects: {{ toJson $subjects }}
{{- end }}

{{- if include "kelda.readsNode" . }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "kelda.globalName" . }}
  labels:
    {{- include "kelda.labels" . | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ include "kelda.globalName" . }}
  labels:
    {{- include "kelda.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ include "kelda.globalName" . }}}
subjects: {{ toJson $subjects }}
{{- end }}
