{{/* A list as one line of shell, in which every word is literal text. */}}
{{- define "kelda.shellLine" -}}
{{- $words := list -}}
{{- range . -}}
  {{- $words = append $words (toString . | replace "'" "'\\''" | printf "'%s'") -}}
{{- end -}}
{{ join " " $words }}
{{ end -}}

{{/* A map as a JSON array of NAME=VALUE, each after a prefix. Takes the prefix and the map. */}}
{{- define "kelda.assignments" -}}
{{- $words := list -}}
{{- range $name, $value := last . -}}
  {{- $words = append $words (printf "%s%s=%s" (first $) $name (kindIs "string" $value | ternary $value (toJson $value))) -}}
{{- end -}}
{{- toJson $words -}}
{{- end -}}

{{/* The calls of the functions in files/provision.sh. */}}
{{- define "kelda.provisioningCalls" -}}
await_brokers {{ int .Values.replicas }}
{{ with .Values.provisioning -}}

{{- range .topics -}}
  {{- $counts := list (.partitions | int | default "") (.replicationFactor | int | default "") -}}
  {{- include "kelda.shellLine" (concat (list "topic" .name) $counts (include "kelda.assignments" (list "--config=" .config) | fromJsonArray)) -}}
{{- end -}}

{{- range $index, $user := .users -}}
  {{- $words := list "user" .name (printf "/etc/kelda/passwords/%d" $index) -}}
  {{- with .mechanism }}{{ $words = append $words (print "--mechanism=" .) }}{{ end -}}
  {{- include "kelda.shellLine" $words -}}
{{- end -}}

{{- range $acl := .acls -}}
  {{- $words := list "apply" "acl" (.deny | default false | ternary "deny" "allow") -}}
  {{- range list "producer" "consumer" "cluster" "prefixed" -}}
    {{- if get $acl . }}{{ $words = append $words (print "--" .) }}{{ end -}}
  {{- end -}}
  {{- range $field, $flag := dict "operations" "operation" "topics" "topic" "groups" "group" "transactionalIds" "transactional-id" "hosts" "host" -}}
    {{- range get $acl $field | default list }}{{ $words = append $words (printf "--%s=%s" $flag .) }}{{ end -}}
  {{- end -}}
  {{- include "kelda.shellLine" (concat $words (list "--" .principal)) -}}
{{- end -}}

{{- range $quota := .quotas -}}
  {{- $words := list "apply" "quota" "set" -}}
  {{- range $field, $flag := dict "user" "user" "clientId" "client" "ip" "ip" -}}
    {{- with get $quota $field }}{{ $words = append $words (printf "--%s=%s" $flag .) }}{{ end -}}
    {{- if get $quota (print "default" (title $field)) }}{{ $words = append $words (print "--default-" $flag) }}{{ end -}}
  {{- end -}}
  {{- include "kelda.shellLine" (concat $words (list "--") (include "kelda.assignments" (list "" .config) | fromJsonArray)) -}}
{{- end -}}

{{- end -}}
finish
{{- end -}}
