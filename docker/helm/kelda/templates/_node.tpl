{{/* The pod template of a group of nodes. Takes the root and the group. */}}
{{- define "kelda.nodeTemplate" -}}
{{- $group := last . -}}
{{- with $root := first . -}}
metadata:
  labels:
    {{- merge (dict "kelda/cluster" (include "kelda.name" .)) $group.selector .Values.podLabels .Values.commonLabels | toYaml | nindent 4 }}
  annotations:
    {{- merge (include "kelda.settings" . | fromYaml) (.Values.podAnnotations | default dict) | toYaml | nindent 4 }}
spec:
  {{- include "kelda.podSpec" (list . $group.placement) | nindent 2 }}
  automountServiceAccountToken: false
  {{- with ternary (include "kelda.serviceAccount" .) .Values.serviceAccountName $group.isBroker }}
  serviceAccountName: {{ quote . }}
  {{- end }}
  terminationGracePeriodSeconds: {{ add .Values.safeStopSeconds .Values.terminationGracePeriodSeconds }}
  affinity:
    {{- with dig "affinity" .Values.affinity $group.placement }}
    {{- toYaml . | nindent 4 }}
    {{- else }}
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm:
            topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {{ toJson $group.selector }}
    {{- end }}
  {{- $spread := dig "topologySpreadConstraints" .Values.topologySpreadConstraints $group.placement }}
  {{- if $spread }}
  topologySpreadConstraints:
    {{- toYaml $spread | nindent 4 }}
  {{- else if .Values.rack.enabled }}
  topologySpreadConstraints:
    - maxSkew: 1
      topologyKey: {{ .Values.rack.label | quote }}
      whenUnsatisfiable: DoNotSchedule
      labelSelector:
        matchLabels: {{ toJson $group.selector }}
  {{- end }}
  {{- if and $group.isBroker (or .Values.rack.enabled .Values.external.enabled) }}
  initContainers:
    - {{ include "kelda.discover" . | indent 6 | trim }}
  {{- end }}
  containers:
    - name: kelda
      {{- include "kelda.container" . | nindent 6 }}
      {{- include "kelda.command" (list . "configure" "start") | nindent 6 }}
      {{- if .Values.restore.enabled }}
      args: {{ toJson .Values.restore.arguments | replace "$" "$$" }}
      {{- end }}
      # The manual's commands name server.properties without a directory.
      workingDir: /etc/kelda/config
      {{- include "kelda.nodeEnvironment" (list . $group "" (include "kelda.startVariables" .)) | nindent 6 }}
      ports:
        {{- if $group.isBroker }}
        - {name: internal, containerPort: 9091}
        - {name: client, containerPort: 9092}
        {{- if .Values.external.enabled }}
        - {name: external, containerPort: 9094}
        {{- end }}
        {{- if .Values.schemaRegistry.enabled }}
        - {name: registry, containerPort: 8081}
        {{- end }}
        {{- end }}
        {{- if $group.voters }}
        - {name: controller, containerPort: 9093}
        {{- end }}
        - {name: admin, containerPort: 9404}
      {{- $scheme := include "kelda.adminScheme" . }}
      # A new broker that is not a voter opens its ports only after it has reached the quorum, and an idle pod never does.
      startupProbe:
        httpGet: {path: /livez, port: admin, scheme: {{ $scheme }}}
        periodSeconds: 2
        failureThreshold: 999999
        terminationGracePeriodSeconds: 30
      # Then /livez responds during log recovery and without a quorum.
      livenessProbe:
        httpGet: {path: /livez, port: admin, scheme: {{ $scheme }}}
        timeoutSeconds: 5
        failureThreshold: 6
        terminationGracePeriodSeconds: 30
      # Rollouts and the disruption budget wait until the node is back in its ISRs.
      readinessProbe:
        httpGet: {path: "/readyz?rejoined", port: admin, scheme: {{ $scheme }}}
        periodSeconds: 2
      resources:
        {{- toYaml $group.resources | nindent 8 }}
  volumes:
    {{- include "kelda.nodeVolumes" (list . false) | nindent 4 }}
    {{- if and $group.isBroker (include "kelda.readsApi" .) }}
    - {{ include "kelda.discoveryToken" . | indent 6 | trim }}
    {{- end }}
{{- end -}}
{{- end -}}

{{- define "kelda.startVariables" -}}
- name: POD_NAME
  valueFrom:
    fieldRef: {fieldPath: metadata.name}
# The list is outside the template, so that a change of it restarts no other pod.
- name: CHART_REPAIR_PODS
  valueFrom:
    configMapKeyRef: {name: {{ include "kelda.name" . }}-state, key: repair, optional: true}
{{- if .Values.restore.enabled }}
- {name: CHART_RESTORE, value: "true"}
{{- end }}
{{- end -}}
