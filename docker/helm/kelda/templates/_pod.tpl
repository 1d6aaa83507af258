{{/* The parts that the nodes' pods and the Jobs' pods share. */}}

{{/* A container's command. Takes the root and the names of scripts in files/, whose comments it omits. */}}
{{- define "kelda.command" -}}
{{- $script := "" -}}
{{- range rest . -}}
  {{- $script = print $script ((first $).Files.Get (printf "files/%s.sh" .)) -}}
{{- end -}}
command:
  - sh
  - -euc
  - |
    {{- regexReplaceAll "(?m)^ *#.*\n" ($script | replace "\r" "") "" | trim | nindent 4 }}
  - kelda
{{- end -}}

{{/* A map as environment variables. The kubelet would expand $(NAME) in a value. */}}
{{- define "kelda.variables" -}}
{{- range $name, $value := . }}
- {name: {{ $name }}, value: {{ toString $value | replace "$" "$$" | toJson }}}
{{- end -}}
{{- end -}}

{{- define "kelda.container" -}}
image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
{{- end -}}

{{/* Takes the root, and a map that overrides nodeSelector and tolerations. */}}
{{- define "kelda.podSpec" -}}
{{- $values := (first .).Values -}}
# A Service named kafka or kelda would inject variables that look like settings.
enableServiceLinks: false
securityContext:
  {{- toYaml $values.podSecurityContext | nindent 2 }}
{{- range $field := list "imagePullSecrets" "priorityClassName" "nodeSelector" "tolerations" }}
{{- with dig $field (get $values $field) (last $) }}
{{ $field }}:
  {{- toYaml . | nindent 2 }}
{{- end }}
{{- end }}
{{- end -}}

{{/* The annotations that hold a revision's settings. A change of them restarts the pods. */}}
{{- define "kelda.settings" -}}
kelda/server.properties: {{ include "kelda.serverProperties" . | trimSuffix "\n" | toJson }}
kelda/client.properties: {{ include "kelda.clientProperties" . | trimSuffix "\n" | toJson }}
{{- end -}}

{{/* The variables of a container that runs commands against the cluster. */}}
{{- define "kelda.clientVariables" -}}
- {name: KELDA_CLIENT_CONFIG, value: /etc/kelda/config/client.properties}
- name: CHART_CLIENT_PROPERTIES
  valueFrom:
    fieldRef: {fieldPath: "metadata.annotations['kelda/client.properties']"}
{{- end -}}

{{/* The mounts of that container. Takes the root, and its own directory in the volume `config`, if it needs one. */}}
{{- define "kelda.clientMounts" -}}
- {name: config, mountPath: /etc/kelda/config{{ with last . }}, subPath: {{ . }}{{ end }}}
{{- if (first .).Values.tls.enabled }}
- {name: tls, mountPath: /etc/kelda/tls, readOnly: true}
{{- end }}
{{- end -}}

{{/* The volumes for those mounts. Takes the root, and whether the certificate may be missing. */}}
{{- define "kelda.clientVolumes" -}}
- {name: config, emptyDir: {}}
{{- if (first .).Values.tls.enabled }}
- name: tls
  secret:
    secretName: {{ include "kelda.tlsSecret" (first .) | quote }}
    optional: {{ last . }}
    # 0440
    defaultMode: 288
{{- end }}
{{- end -}}

{{/* The environment and mounts of a node's container. Takes the root, the group, the directory for kelda.clientMounts, and further variables. */}}
{{- define "kelda.nodeEnvironment" -}}
{{- $root := first . -}}
{{- $group := index . 1 -}}
{{- $values := $root.Values -}}
env:
  {{- last . | trim | nindent 2 }}
  {{- include "kelda.clientVariables" $root | nindent 2 }}
  - name: CHART_SERVER_PROPERTIES
    valueFrom:
      fieldRef: {fieldPath: "metadata.annotations['kelda/server.properties']"}
  {{- include "kelda.variables" (dict
    "CHART_DOMAIN" (include "kelda.domain" $root) "CHART_IS_BROKER" $group.isBroker
    "CHART_FIRST_ID" (int $group.firstId) "CHART_VOTERS" (int $group.voters)) | trim | nindent 2 }}
  {{- /* Without a limit, the broker would budget a share of the whole machine. */}}
  {{- if and (($group.resources).requests).memory (not (($group.resources).limits).memory) (not (hasKey $values.config "kelda.memory.bytes")) }}
  - name: CHART_MEMORY_REQUEST
    valueFrom:
      resourceFieldRef: {resource: requests.memory}
  {{- end }}
  {{- /* The check runs before Helm creates the Secret. */}}
  {{- range $field, $entry := include "kelda.adminLogin" $root | fromYaml }}
  - name: CHART_ADMIN_{{ upper $field }}
    valueFrom:
      secretKeyRef: {name: {{ quote $entry.name }}, key: {{ quote $entry.key }}, optional: {{ not (empty (index $ 2)) }}}
  {{- end }}
  {{- with $values.env }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- $envFrom := $values.envFrom | default list }}
{{- with $values.tiered.secretName }}
{{- $envFrom = append $envFrom (dict "secretRef" (dict "name" .)) }}
{{- end }}
{{- with $envFrom }}
envFrom:
  {{- toYaml . | nindent 2 }}
{{- end }}
volumeMounts:
  - {name: data, mountPath: /var/lib/kafka/data}
  {{- include "kelda.clientMounts" (list $root (index . 2)) | nindent 2 }}
  # In the image, `kelda health` takes the admin listener's TLS and login from the settings in this directory.
  - {name: config, mountPath: /mnt/shared/config, readOnly: true}
  {{- if $values.mirror.secretName }}
  - {name: mirrors, mountPath: /etc/kelda/mirrors, readOnly: true}
  {{- end }}
  {{- with $values.volumeMounts }}
  {{- toYaml . | nindent 2 }}
  {{- end }}
{{- end -}}

{{/* The volumes for those mounts, except `data`. Takes the arguments of kelda.clientVolumes. */}}
{{- define "kelda.nodeVolumes" -}}
{{ include "kelda.clientVolumes" . }}
{{- with (first .).Values.mirror.secretName }}
- name: mirrors
  secret:
    secretName: {{ quote . }}
    defaultMode: 288
{{- end }}
{{- with (first .).Values.volumes }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{/* The start of a Job's pod template, up to the common fields of `spec`. */}}
{{- define "kelda.jobPod" -}}
metadata:
  labels:
    {{- merge (include "kelda.jobSelector" . | fromYaml) .Values.jobs.podLabels .Values.commonLabels | toYaml | nindent 4 }}
  annotations:
    {{- merge (include "kelda.settings" . | fromYaml) .Values.jobs.podAnnotations | toYaml | nindent 4 }}
spec:
  restartPolicy: Never
  # A script ignores SIGTERM as a container's first process.
  terminationGracePeriodSeconds: 1
  {{- include "kelda.podSpec" (list . dict) | nindent 2 }}
{{- end -}}
