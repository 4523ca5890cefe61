{{/* The parts of a node's file, each as YAML. */}}

{{/* Four fifths of the volume. A small one keeps 1 GiB or a half free, because packing a segment needs room. */}}
{{- define "kingbus.reserve" -}}
{{- $size := .Values.storage.size }}
{{- $units := dict "Mi" 1048576 "Gi" 1073741824 "Ti" 1099511627776 "M" 1000000 "G" 1000000000 "T" 1000000000000 }}
{{- $megabytes := div (mulf (regexFind "^[0-9.]+" $size) (get $units (regexFind "[A-Za-z]+$" $size)) | int64) 1048576 }}
{{- if lt $megabytes 900 }}
  {{- fail (printf "storage.size must be at least 1Gi, not %s" $size) }}
{{- end }}
{{- min (div (mul $megabytes 4) 5) (max (sub $megabytes 1024) (div $megabytes 2)) }}MB
{{- end }}

{{- define "kingbus.archive" -}}
{{- $given := .Values.archive }}
{{- toYaml (omit $given "login" "encrypt" "privateCa" "existingClaim") }}
{{- if eq ($given.login | default "") "secret" }}
{{- if hasPrefix "s3:" $given.to }}
access-key-file: /run/secrets/kingbus/archive-access-key
secret-key-file: /run/secrets/kingbus/archive-secret-key
{{- else }}
credentials-file: /run/secrets/kingbus/archive-credentials
{{- end }}
{{- end }}
{{- if $given.privateCa }}
ca: /run/secrets/kingbus/archive-ca
{{- end }}
{{- if $given.encrypt }}
encrypt: {key-file: /run/secrets/kingbus/archive-key}
{{- end }}
{{- end }}

{{/* What a node reads only when it starts. A change of it therefore restarts the pods. */}}
{{- define "kingbus.settings" -}}
data-dir: /var/lib/kingbus
metrics-addr: 0.0.0.0:2728
apply-changes: true
cluster-key-file: /run/secrets/keys/cluster-key
auth: {accounts: true, token-file: /run/secrets/keys/admin-token}
tls:
  peer: {mode: required}
  admin: {names: [{{ include "kingbus.domain" . | quote }}]}
  server:
    mode: {{ .Values.tls.server.mode }}
    {{- if .Values.tls.server.existingSecret }}
    cert: /run/secrets/tls/tls.crt
    key: /run/secrets/tls/tls.key
    {{- end }}
{{- if .Values.archive }}
archive: {{- include "kingbus.archive" . | nindent 2 }}
{{- end }}
{{ toYaml (merge (deepCopy .Values.config) (dict "reserve-data-size" (include "kingbus.reserve" .))) }}
{{- end }}

{{- define "kingbus.source" -}}
{{- $source := merge (deepCopy .Values.source) (dict "mode" "auto") }}
{{- if ne (get $source "login") "aws-iam" }}
  {{- $_ := set $source "password-file" "/run/secrets/kingbus/source-password" }}
{{- end }}
{{- if .Values.guard.enabled }}
  {{- $_ := set $source "semi-sync" true }}
{{- end }}
{{- $tls := $source.tls | default dict }}
{{- if hasPrefix "verify-" (get $tls "mode") }}
  {{- $_ := set $tls "ca" "/run/secrets/kingbus/source-ca" }}
{{- end }}
{{- if .Values.sourceClientCertificate }}
  {{- $_ := set $tls "cert" "/run/secrets/kingbus/source-cert" }}
  {{- $_ := set $tls "key" "/run/secrets/kingbus/source-key" }}
{{- end }}
{{- if $tls }}
  {{- $_ := set $source "tls" $tls }}
{{- end }}
{{- toYaml $source }}
{{- end }}

{{- define "kingbus.users" -}}
{{- $users := list }}
{{- range .Values.users }}
  {{- $user := set (deepCopy .) "password-file" (printf "/run/secrets/kingbus/%s-password" .name) }}
  {{- if and (get . "queries-as") (ne (get . "queries-login") "aws-iam") }}
    {{- $_ := set $user "queries-password-file" (printf "/run/secrets/kingbus/%s-queries-password" .name) }}
  {{- end }}
  {{- $users = append $users $user }}
{{- end }}
{{- toYaml $users }}
{{- end }}

{{/* The whole file. It takes a list of the chart's context and the pod's number. */}}
{{- define "kingbus.file" -}}
{{- $top := first . }}
{{- $pod := printf "%s-%d" $top.Release.Name (last .) }}
{{- $domain := include "kingbus.domain" $top -}}
name: {{ $pod }}
peer-url: http://{{ $pod }}.{{ $domain }}:9590
admin-url: https://{{ $pod }}.{{ $domain }}:9595
initial-cluster:
  {{- range until (int $top.Values.replicas) }}
  - {{ $top.Release.Name }}-{{ . }}=http://{{ $top.Release.Name }}-{{ . }}.{{ $domain }}:9590
  {{- end }}
{{ include "kingbus.settings" $top }}
server:
  addr: 0.0.0.0:3390
  advertise: {{ $top.Values.server.advertise | default (printf "{pod}.%s" $domain) | replace "{pod}" $pod | quote }}
users: {{- include "kingbus.users" $top | nindent 2 }}
{{- /* `users` must not come last: a file that ends within a list of tables is taken for one that is cut off. */}}
source: {{- include "kingbus.source" $top | nindent 2 }}
{{- end }}
