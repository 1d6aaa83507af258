{{- include "kelda.defaults" . -}}
{{- $name := include "kelda.name" . -}}
# The bootstrap address of clients.
apiVersion: v1
kind: Service
metadata:
  {{- include "kelda.metadata" (list . $name) | nindent 2 }}
spec:
  selector:
    {{- include "kelda.selector" . | nindent 4 }}
  ports:
    - {name: client, port: 9092, targetPort: client}
    {{- if .Values.schemaRegistry.enabled }}
    - {name: registry, port: 8081, targetPort: registry}
    {{- end }}
---
# Gives each pod a DNS name. Voters must resolve each other before they can become ready.
apiVersion: v1
kind: Service
metadata:
  {{- include "kelda.metadata" (list . (printf "%s-nodes" $name)) | nindent 2 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "kelda.nodeSelector" . | nindent 4 }}
  ports:
    - {name: internal, port: 9091, targetPort: internal}
    - {name: client, port: 9092, targetPort: client}
    - {name: controller, port: 9093, targetPort: controller}
    - {name: admin, port: 9404, targetPort: admin}
