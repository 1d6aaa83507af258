{{/*
With --reuse-values, Helm ignores this chart's values.yaml, so a release of an earlier chart lacks the newer values.
These are their defaults. A test compares them with values.yaml.
*/}}
{{- define "kelda.newerValues" -}}
tls:
  certManager: {enabled: false, issuerRef: {}, dnsNames: [], ipAddresses: [], duration: ""}
schemaRegistry: {enabled: false}
tiered: {url: "", secretName: "", environmentCredentials: false}
mirror: {secretName: ""}
restore: {enabled: false, arguments: []}
separateControllers:
  enabled: false
  resources: {requests: {cpu: 250m, memory: 512Mi}}
  persistence: {size: 5Gi, storageClass: ""}
external:
  enabled: false
  type: NodePort
  allowUnauthenticated: false
  host: ""
  addressType: ""
  port: 9094
  firstNodePort: 0
  bootstrapNodePort: 0
  trafficPolicy: Cluster
  loadBalancerClass: ""
  sourceRanges: []
  annotations: {}
  bootstrapAnnotations: {}
rack: {enabled: false, label: topology.kubernetes.io/zone}
repair: {pods: []}
provisioning: {topics: [], users: [], acls: [], quotas: [], timeoutSeconds: 600}
monitoring:
  serviceMonitor: {enabled: false}
  podMonitor: {enabled: false}
  prometheusRule: {enabled: false}
  labels: {}
  endpoint: {}
networkPolicy: {clients: [], monitoring: []}
safeStopSeconds: 3600
checks: {enabled: true, admissionPolicy: false}
replaceStuckPods: true
jobs:
  resources: {requests: {cpu: 10m, memory: 64Mi}, limits: {cpu: 500m, memory: 256Mi}}
  podLabels: {}
  podAnnotations: {}
commonLabels: {}
podLabels: {}
priorityClassName: ""
{{- end -}}

{{/* Adds to the first map the entries of the second that it lacks. A user may have removed a resource on purpose. */}}
{{- define "kelda.fill" -}}
{{- $values := first . -}}
{{- range $key, $default := last . -}}
  {{- if not (hasKey $values $key) -}}
    {{- $_ := set $values $key $default -}}
  {{- else if and (kindIs "map" $default) (ne $key "resources") -}}
    {{- include "kelda.fill" (list (get $values $key) $default) -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{/* Every template starts with this. */}}
{{- define "kelda.defaults" -}}
{{- include "kelda.fill" (list .Values (include "kelda.newerValues" . | fromYaml)) -}}
{{- include "kelda.settleSwitches" . -}}
{{- end -}}
