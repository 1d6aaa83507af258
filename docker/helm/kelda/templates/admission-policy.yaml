{{- include "kelda.defaults" . -}}
{{- if .Values.checks.admissionPolicy -}}
{{- $sets := list -}}
{{- range include "kelda.groups" . | fromJsonArray -}}
  {{- $sets = append $sets .name -}}
{{- end -}}
# Only this chart lowers the number of pods, together with the annotation kelda/replicas. `kubectl scale` cannot.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ include "kelda.globalName" . }}
  labels:
    {{- include "kelda.labels" . | nindent 4 }}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ .Release.Namespace | quote }}}
    resourceRules:
      - apiGroups: [apps]
        apiVersions: [v1]
        operations: [UPDATE]
        resources: [statefulsets, statefulsets/scale]
        resourceNames: {{ toJson $sets }}
  variables:
    # The scale subresource omits a count of 0.
    - {name: before, expression: "oldObject.spec.?replicas.orValue(0)"}
    - {name: after, expression: "object.spec.?replicas.orValue(0)"}
  validations:
    - expression: >-
        variables.after >= variables.before ||
        object.metadata.?annotations[?'kelda/replicas'].orValue('') == string(variables.after)
      message: the removed nodes may hold data, so decommission them and lower replicas with helm upgrade
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ include "kelda.globalName" . }}
  labels:
    {{- include "kelda.labels" . | nindent 4 }}
spec:
  policyName: {{ include "kelda.globalName" . }}
  validationActions: [Deny]
{{- end }}
