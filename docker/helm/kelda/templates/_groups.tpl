{{/*
The groups of nodes, as a JSON array: the brokers, and then the separate controllers, if any. Each is a StatefulSet.
A node's id is `firstId` plus its ordinal, and the first `voters` pods of a group are the voters.
*/}}
{{- define "kelda.groups" -}}
{{- $separate := .Values.separateControllers -}}
{{- $selector := include "kelda.selector" . | fromYaml -}}
{{- $groups := list (dict
  "name" (include "kelda.name" .) "selector" $selector "isBroker" true "firstId" 0
  "replicas" .Values.replicas "voters" (ternary 0 .Values.controllers $separate.enabled)
  "resources" .Values.resources "persistence" .Values.persistence "placement" (dict)) -}}
{{- if $separate.enabled -}}
  {{- $groups = append $groups (dict
    "name" (printf "%s-controller" (include "kelda.prefix" .))
    "selector" (merge (dict "app.kubernetes.io/name" "kelda-controller") $selector) "isBroker" false "firstId" 1000
    "replicas" .Values.controllers "voters" .Values.controllers
    "resources" $separate.resources "persistence" $separate.persistence
    "placement" (pick $separate "affinity" "topologySpreadConstraints" "nodeSelector" "tolerations")) -}}
{{- end -}}
{{- toJson $groups -}}
{{- end -}}

{{/* The names of all nodes' pods, as a JSON array. */}}
{{- define "kelda.pods" -}}
{{- $pods := list -}}
{{- range $group := include "kelda.groups" . | fromJsonArray -}}
  {{- range until (int $group.replicas) -}}
    {{- $pods = append $pods (printf "%s-%d" $group.name .) -}}
  {{- end -}}
{{- end -}}
{{- toJson $pods -}}
{{- end -}}

{{/* Names the voters, which can never change. */}}
{{- define "kelda.quorum" -}}
{{ int .Values.controllers }} {{ ternary "separate" "combined" .Values.separateControllers.enabled }}
{{- end -}}
