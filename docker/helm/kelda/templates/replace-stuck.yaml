{{- include "kelda.defaults" . -}}
{{- if and .Values.replaceStuckPods (eq .Values.updateStrategy "RollingUpdate") -}}
{{- $name := printf "%s-replace" (include "kelda.prefix" .) -}}
{{- $sets := list -}}
{{- $templates := "" -}}
{{- range include "kelda.groups" . | fromJsonArray -}}
  {{- $sets = append $sets .name -}}
  {{- $templates = print $templates (include "kelda.nodeTemplate" (list $ .)) -}}
{{- end -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "kelda.metadata" (list . $name) | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "kelda.metadata" (list . $name) | nindent 2 }}
rules:
  - {apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: {{ toJson $sets }}}
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  - {apiGroups: [""], resources: [pods], verbs: [delete], resourceNames: {{ include "kelda.pods" . }}}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "kelda.metadata" (list . $name) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace | quote }}}

{{- /* An idle pod is not ready either, and someone is working in it. */}}
{{- if not .Values.repair.pods }}
{{- $pod := include "kelda.replacePod" (list . $name $sets) }}
---
# A StatefulSet replaces pods by ordinal, so a pod that is down could wait behind one that cannot stop without it.
# This Job replaces those pods first. It is not a hook, because `helm --wait` runs hooks only after the rollout.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "kelda.metadata" (list . (printf "%s-%s" $name (print $templates $pod | sha256sum | trunc 8))) | nindent 2 }}
spec:
  # `helm --wait` never finishes if the Job disappears before the rollout has ended.
  ttlSecondsAfterFinished: 86400
  template:
    {{- $pod | nindent 4 }}
{{- end }}
{{- end }}

{{- define "kelda.replacePod" -}}
{{- $root := first . -}}
{{ include "kelda.jobPod" $root }}
  serviceAccountName: {{ index . 1 }}
  containers:
    - name: replace
      {{- include "kelda.container" $root | nindent 6 }}
      {{- include "kelda.command" (list $root "replace-stuck") | nindent 6 }}
      args: {{ last . | toJson }}
      resources:
        {{- toYaml $root.Values.jobs.resources | nindent 8 }}
{{- end -}}
