{{- include "kelda.defaults" . -}}
{{- include "kelda.checkValues" . -}}
{{- include "kelda.checkUpgrade" . -}}
{{- range $group := include "kelda.groups" . | fromJsonArray }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "kelda.metadata" (list $ .name) | nindent 2 }}
  annotations:
    kelda/controllers: {{ int $.Values.controllers | quote }}
    kelda/separate-controllers: {{ $.Values.separateControllers.enabled | quote }}
    kelda/replicas: {{ int .replicas | quote }}
    kelda/tls: {{ $.Values.tls.enabled | quote }}
spec:
  replicas: {{ int .replicas }}
  serviceName: {{ include "kelda.name" $ }}-nodes
  # No pod becomes ready until a majority of the voters is running.
  podManagementPolicy: Parallel
  minReadySeconds: {{ int $.Values.minReadySeconds }}
  updateStrategy:
    type: {{ $.Values.updateStrategy }}
    {{- if eq $.Values.updateStrategy "RollingUpdate" }}
    # Helm can remove this field for OnDelete only if the chart sets it.
    rollingUpdate: {partition: 0}
    {{- end }}
  selector:
    matchLabels:
      {{- toYaml .selector | nindent 6 }}
  template:
    {{- include "kelda.nodeTemplate" (list $ $group) | nindent 4 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .persistence.size | quote }}
{{- end }}
