{{- include "kelda.checkValues" . -}}
{{- include "kelda.checkUpgrade" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "kelda.name" . }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "kelda.labels" . | nindent 4 }}
  annotations:
    kelda/controllers: {{ int .Values.controllers | quote }}
    kelda/tls: {{ .Values.tls.enabled | quote }}
spec:
  replicas: {{ int .Values.replicas }}
  serviceName: {{ include "kelda.name" . }}-nodes
  # No pod becomes ready until a majority of the voters is running.
  podManagementPolicy: Parallel
  minReadySeconds: {{ int .Values.minReadySeconds }}
  updateStrategy:
    type: {{ .Values.updateStrategy }}
    {{- if eq .Values.updateStrategy "RollingUpdate" }}
    # Helm can remove this field for OnDelete only if the chart sets it.
    rollingUpdate: {partition: 0}
    {{- end }}
  selector:
    matchLabels:
      {{- include "kelda.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "kelda.selector" . | nindent 8 }}
      annotations:
        # Restarts the pods when a setting changes.
        kelda/config: {{ include "kelda.serverProperties" . | sha256sum | quote }}
        {{- with .Values.podAnnotations }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    spec:
      # A Service named kafka or kelda would inject variables that look like settings.
      enableServiceLinks: false
      automountServiceAccountToken: false
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      terminationGracePeriodSeconds: {{ int .Values.terminationGracePeriodSeconds }}
      securityContext:
        {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- range $field := list "imagePullSecrets" "nodeSelector" "tolerations" "topologySpreadConstraints" "affinity" }}
      {{- with get $.Values $field }}
      {{ $field }}:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- end }}
      {{- if not .Values.affinity }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels:
                    {{- include "kelda.selector" . | nindent 20 }}
      {{- end }}
      containers:
        - name: kelda
          image: {{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command:
            - sh
            - -euc
            - |
              {{- include "kelda.start" . | nindent 14 }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: KELDA_CLIENT_CONFIG
              value: /etc/kelda/config/client.properties
            {{- with .Values.env }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
          {{- $envFrom := .Values.envFrom | default list }}
          {{- with (.Values.tiered).secretName }}
          {{- $envFrom = append $envFrom (dict "secretRef" (dict "name" .)) }}
          {{- end }}
          {{- with $envFrom }}
          envFrom:
            {{- toYaml . | nindent 12 }}
          {{- end }}
          ports:
            - {name: internal, containerPort: 9091}
            - {name: client, containerPort: 9092}
            - {name: controller, containerPort: 9093}
            - {name: admin, containerPort: 9404}
            {{- if (.Values.schemaRegistry).enabled }}
            - {name: registry, containerPort: 8081}
            {{- end }}
          {{- $scheme := include "kelda.adminScheme" . }}
          # A new broker that is not a voter opens its ports only after it has reached the quorum.
          startupProbe:
            httpGet: {path: /livez, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 2
            failureThreshold: 43200
          # Then /livez responds during log recovery and without a quorum.
          livenessProbe:
            httpGet: {path: /livez, port: admin, scheme: {{ $scheme }}}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: admin, scheme: {{ $scheme }}}
            periodSeconds: 2
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kafka/data}
            - {name: config, mountPath: /etc/kelda/config, readOnly: true}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/kelda/tls, readOnly: true}
            {{- end }}
            {{- if (.Values.mirror).secretName }}
            - {name: mirrors, mountPath: /etc/kelda/mirrors, readOnly: true}
            {{- end }}
            {{- with .Values.volumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
      volumes:
        - name: config
          configMap:
            name: {{ include "kelda.name" . }}
        {{- if .Values.tls.enabled }}
        - name: tls
          secret:
            secretName: {{ .Values.tls.secretName | quote }}
            # 0440
            defaultMode: 288
        {{- end }}
        {{- with (.Values.mirror).secretName }}
        - name: mirrors
          secret:
            secretName: {{ quote . }}
            defaultMode: 288
        {{- end }}
        {{- with .Values.volumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size | quote }}
