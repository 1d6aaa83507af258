{{- include "kelda.defaults" . -}}
{{- $external := .Values.external -}}
{{- if $external.enabled -}}
{{- if not (or .Values.sasl.enabled (eq .Values.tls.clientAuth "required") $external.allowUnauthenticated) -}}
  {{- fail "external.enabled would admit anyone who reaches the address: set sasl.enabled, tls.clientAuth=required or external.allowUnauthenticated" -}}
{{- end -}}
{{- if eq $external.type "LoadBalancer" -}}
  {{- if and $external.host (not (contains "{id}" $external.host)) (gt (int .Values.replicas) 1) -}}
    {{- fail "external.host must contain {id}, because each broker has its own load balancer" -}}
  {{- end -}}
{{- else if or $external.sourceRanges $external.loadBalancerClass (ne (int $external.port) 9094) -}}
  {{- fail "external.port, external.sourceRanges and external.loadBalancerClass require external.type=LoadBalancer" -}}
{{- end -}}
{{- if and $external.addressType (or $external.host (ne $external.type "NodePort")) -}}
  {{- fail "external.addressType requires external.type=NodePort without external.host" -}}
{{- end -}}
{{- $first := int $external.firstNodePort -}}
{{- if and $first (has (int $external.bootstrapNodePort) (untilStep $first (add $first .Values.replicas | int) 1)) -}}
  {{- fail "external.bootstrapNodePort is also a broker's port: choose one below external.firstNodePort" -}}
{{- end -}}

{{- $prefix := include "kelda.prefix" . -}}
{{- $services := list (dict "name" (printf "%s-external" $prefix) "annotations" $external.bootstrapAnnotations "nodePort" $external.bootstrapNodePort) -}}
{{- range until (int .Values.replicas) -}}
  {{- $services = append $services (dict
    "name" (printf "%s-%d-external" $prefix .)
    "pod" (printf "%s-%d" (include "kelda.name" $) .)
    "annotations" (toJson $external.annotations | replace "{id}" (toString .) | fromJson)
    "nodePort" (and $first (add $first .))) -}}
{{- end -}}
{{- range $services }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "kelda.metadata" (list $ .name) | nindent 2 }}
  {{- with .annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ $external.type }}
  externalTrafficPolicy: {{ $external.trafficPolicy }}
  {{- with $external.loadBalancerClass }}
  loadBalancerClass: {{ quote . }}
  {{- end }}
  {{- with $external.sourceRanges }}
  loadBalancerSourceRanges: {{ toJson . }}
  {{- end }}
  {{- if .pod }}
  # A broker leads partitions before its pod is ready, and while it waits to stop.
  publishNotReadyAddresses: true
  {{- end }}
  selector:
    {{- include "kelda.selector" $ | nindent 4 }}
    {{- with .pod }}
    statefulset.kubernetes.io/pod-name: {{ . }}
    {{- end }}
  ports:
    - name: external
      port: {{ int $external.port }}
      targetPort: external
      {{- with .nodePort }}
      nodePort: {{ int . }}
      {{- end }}
{{- end }}
{{- end }}
