apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "kelda.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "kelda.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "kelda.selector" . | nindent 6 }}
