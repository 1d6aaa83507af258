{{- include "kelda.defaults" . -}}
{{- $declared := .Values.provisioning -}}
{{- if and $declared.acls (not .Values.authorization.enabled) (not (hasKey .Values.config "authorizer.class.name")) -}}
  {{- fail "provisioning.acls requires authorization.enabled" -}}
{{- end -}}
{{- range $kind := list "topics" "users" -}}
  {{- $names := dict -}}
  {{- range get $declared $kind -}}
    {{- if hasKey $names .name }}{{ fail (printf "provisioning.%s lists %s twice" $kind .name) }}{{ end -}}
    {{- $_ := set $names .name true -}}
  {{- end -}}
{{- end -}}
{{- /* During a restore or a repair, the cluster may be down on purpose. */ -}}
{{- if and (or $declared.topics $declared.users $declared.acls $declared.quotas) (not .Values.restore.enabled) (not .Values.repair.pods) -}}
{{- $name := printf "%s-provision" (include "kelda.name" .) -}}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "kelda.metadata" (list . $name) | nindent 2 }}
data:
  provision.sh: {{ print (.Files.Get "files/provision.sh" | replace "\r" "") "\n" (include "kelda.provisioningCalls" .) "\n" | toJson }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "kelda.metadata" (list . $name) | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: {{ int $declared.timeoutSeconds }}
  ttlSecondsAfterFinished: 3600
  template:
    {{- include "kelda.jobPod" . | nindent 4 }}
      automountServiceAccountToken: false
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      containers:
        - name: provision
          {{- include "kelda.container" . | nindent 10 }}
          command: [sh, -eu, /etc/kelda/provision/provision.sh]
          env:
            {{- include "kelda.clientVariables" . | nindent 12 }}
          volumeMounts:
            {{- include "kelda.clientMounts" (list . "") | nindent 12 }}
            - {name: script, mountPath: /etc/kelda/provision, readOnly: true}
            {{- if $declared.users }}
            - {name: passwords, mountPath: /etc/kelda/passwords, readOnly: true}
            {{- end }}
          resources:
            {{- toYaml .Values.jobs.resources | nindent 12 }}
      volumes:
        {{- include "kelda.clientVolumes" (list . false) | nindent 8 }}
        - name: script
          configMap: {name: {{ $name }}}
        {{- with $declared.users }}
        - name: passwords
          projected:
            defaultMode: 288
            sources:
              {{- range $index, $user := . }}
              - secret:
                  name: {{ .passwordSecret.name | quote }}
                  items: [{key: {{ .passwordSecret.key | default "password" | quote }}, path: {{ quote $index }}}]
              {{- end }}
        {{- end }}
{{- end }}
