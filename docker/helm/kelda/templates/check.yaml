{{- include "kelda.defaults" . -}}
{{- if .Values.checks.enabled -}}
{{- $name := include "kelda.name" . -}}
{{- $issued := .Values.tls.certManager.enabled -}}
{{- /* A parent chart creates its objects only after this hook, and the Job would wait for them in vain. */ -}}
{{- $isPart := ne .Template.BasePath (printf "%s/templates" .Chart.Name) -}}
# Helm changes nothing unless this Job succeeds.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "kelda.metadata" (list . (printf "%s-check" $name)) | nindent 2 }}
  annotations:
    helm.sh/hook: {{ if not $isPart }}pre-install,{{ end }}pre-upgrade,pre-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  # Less than Helm's default timeout.
  activeDeadlineSeconds: 280
  ttlSecondsAfterFinished: 3600
  template:
    {{- include "kelda.jobPod" . | nindent 4 }}
      automountServiceAccountToken: false
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      containers:
        {{- range $group := include "kelda.groups" . | fromJsonArray }}
        - name: {{ ternary "settings" "controller-settings" .isBroker }}
          {{- include "kelda.container" $ | nindent 10 }}
          {{- include "kelda.command" (list $ "configure" "check-settings") | nindent 10 }}
          {{- $variables := dict "POD_NAME" (printf "%s-0" .name) }}
          {{- if $issued }}
          {{- $_ := set $variables "CHART_ISSUED_KEY_STORE" (printf "/etc/kelda/tls/%s" $.Values.tls.keystoreKey) }}
          {{- end }}
          {{- if and .isBroker $.Values.external.enabled }}
          {{- $_ := set $variables "CHART_EXTERNAL_ADDRESS" (printf "%s:9094" (include "kelda.service" $)) }}
          {{- end }}
          {{- include "kelda.nodeEnvironment" (list $ $group .name (include "kelda.variables" $variables)) | nindent 10 }}
          resources:
            {{- toYaml $.Values.jobs.resources | nindent 12 }}
        {{- end }}
        - name: change
          {{- include "kelda.container" . | nindent 10 }}
          {{- include "kelda.command" (list . "check-change") | nindent 10 }}
          env:
            {{- include "kelda.clientVariables" . | nindent 12 }}
            {{- include "kelda.variables" (dict
              "CHART_QUORUM" (include "kelda.quorum" .) "CHART_TLS" .Values.tls.enabled "CHART_REPLICAS" (int .Values.replicas)
              "CHART_ROLLS" (and (gt (int .Values.replicas) 1) (ne .Values.updateStrategy "OnDelete"))
              "CHART_SERVICE" (include "kelda.service" .)
              "CHART_FIRST_REMOVED_HOST" (printf "%s-%d.%s" $name (int .Values.replicas) (include "kelda.domain" .))) | trim | nindent 12 }}
            {{- range list "quorum" "tls" "replicas" }}
            - name: CURRENT_{{ upper . }}
              valueFrom:
                configMapKeyRef: {name: {{ $name }}-state, key: {{ . }}, optional: true}
            {{- end }}
          volumeMounts:
            {{- include "kelda.clientMounts" (list . "") | nindent 12 }}
          resources:
            {{- toYaml .Values.jobs.resources | nindent 12 }}
      volumes:
        - {name: data, emptyDir: {}}
        {{- /* A missing certificate fails the check at once, instead of keeping its pod pending. */}}
        {{- include "kelda.nodeVolumes" (list . true) | nindent 8 }}
{{- end }}
