{{- include "kelda.defaults" . -}}
{{- $tls := .Values.tls -}}
{{- if $tls.certManager.enabled -}}
{{- if not (and $tls.enabled $tls.certManager.issuerRef.name) -}}
  {{- fail "tls.certManager.enabled requires tls.enabled and tls.certManager.issuerRef.name" -}}
{{- end -}}
{{- if not (regexMatch "^CN=[-.a-zA-Z0-9]{1,64}$" $tls.subject) -}}
  {{- fail "with tls.certManager, tls.subject must be a plain common name, such as CN=kelda" -}}
{{- end -}}
{{- if ne $tls.keystoreKey "tls-combined.pem" -}}
  {{- fail "with tls.certManager, tls.keystoreKey must be tls-combined.pem" -}}
{{- end -}}
{{- $names := concat (list (include "kelda.service" .) (printf "*.%s" (include "kelda.domain" .))) $tls.certManager.dnsNames -}}
{{- $addresses := $tls.certManager.ipAddresses -}}
{{- if and .Values.external.enabled .Values.external.host -}}
  {{- range until (int .Values.replicas) -}}
    {{- $host := replace "{id}" (toString .) $.Values.external.host -}}
    {{- if regexMatch "^[0-9.]+$|:" $host -}}
      {{- $addresses = append $addresses $host -}}
    {{- else -}}
      {{- $names = append $names $host -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "kelda.metadata" (list . (include "kelda.name" .)) | nindent 2 }}
spec:
  secretName: {{ include "kelda.tlsSecret" . | quote }}
  issuerRef: {{ toJson $tls.certManager.issuerRef }}
  commonName: {{ trimPrefix "CN=" $tls.subject | quote }}
  dnsNames: {{ uniq $names | toJson }}
  {{- with $addresses }}
  ipAddresses: {{ uniq . | toJson }}
  {{- end }}
  {{- with $tls.certManager.duration }}
  duration: {{ quote . }}
  {{- end }}
  usages: [digital signature, key encipherment, server auth, client auth]
  privateKey: {encoding: PKCS8, rotationPolicy: Always}
  additionalOutputFormats: [{type: CombinedPEM}]
{{- end }}
