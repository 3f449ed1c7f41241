{{/* Names and parts of pod specs that several templates use. A list argument is the root context and a component. */}}

{{- define "pyralog.selector" -}}
app.kubernetes.io/name: pyralog
app.kubernetes.io/instance: {{ (first .).Release.Name | quote }}
app.kubernetes.io/component: {{ last . }}
{{- end }}

{{/* The DNS suffix of the Services. */}}
{{- define "pyralog.domain" -}}
{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{- define "pyralog.tlsSecret" -}}
{{ .Values.tls.existingSecret | default (printf "%s-tls" .Release.Name) }}
{{- end }}

{{- define "pyralog.accountsSecret" -}}
{{ .Values.accounts.existingSecret | default (printf "%s-accounts" .Release.Name) }}
{{- end }}

{{- define "pyralog.image" -}}
{{- $tag := .Values.image.tag | default .Chart.AppVersion -}}
image: {{ printf "%s:%s" .Values.image.repository (ternary $tag (toJson $tag) (kindIs "string" $tag)) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end }}

{{/* The token is mounted only where a container needs the API. */}}
{{- define "pyralog.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
imagePullSecrets:
  {{- range .Values.image.pullSecrets }}
  - name: {{ quote . }}
  {{- else }} []
  {{- end }}
securityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
{{- end }}

{{- define "pyralog.restrictions" -}}
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
{{- end }}

{{- define "pyralog.seccompPath" -}}
{{ ternary (printf "pyralog/%s/%s.json" .Release.Namespace .Release.Name) .Values.seccomp.path .Values.seccomp.install }}
{{- end }}

{{- define "pyralog.apiVolume" -}}
- name: api
  projected:
    sources:
      - serviceAccountToken: {path: token}
      - configMap:
          name: kube-root-ca.crt
          items: [{key: ca.crt, path: ca.crt}]
      - downwardAPI:
          items: [{path: namespace, fieldRef: {fieldPath: metadata.namespace}}]
{{- end }}

{{/* The first three nodes always exist, so this list does not change, and restarts no pod, when the cluster is scaled. */}}
{{- define "pyralog.clientEnv" -}}
{{- $suffix := printf "%s-nodes.%s:7400" .Release.Name (include "pyralog.domain" .) -}}
- name: PYRALOG__CLIENT__SERVERS
  value: {{ printf "%[1]s-0.%[2]s,%[1]s-1.%[2]s,%[1]s-2.%[2]s" .Release.Name $suffix }}
- {name: PYRALOG__CLIENT__CA, value: /etc/pyralog/tls/ca.crt}
- {name: HOME, value: /tmp}
{{- end }}

{{- define "pyralog.loginEnv" -}}
- {name: PYRALOG_USER, value: {{ last . }}}
- name: PYRALOG_PASSWORD
  valueFrom:
    secretKeyRef: {name: {{ include "pyralog.accountsSecret" (first .) | quote }}, key: {{ last . }}}
{{- end }}

{{/* The arguments are the root context, the settings that a user may override, and those that the chart depends on. */}}
{{- define "pyralog.settingsEnv" -}}
{{- $root := first . }}
{{- $settings := index . 1 }}
{{- $fixed := merge (last .) (dict "tls.certificate" "/etc/pyralog/tls/tls.crt" "tls.key" "/etc/pyralog/tls/tls.key") }}
{{- $reserved := list "server.node_name" "client.servers" "client.ca" "kafka.advertised" "kafka.core_ports" "redis.core_ports" }}
{{- range $section, $keys := $root.Values.settings }}
  {{- range $key, $value := $keys }}
    {{- $name := printf "%s.%s" $section $key }}
    {{- $isListener := and (has $name (list "kafka.listen" "redis.listen")) (ne (toString $value) "off") }}
    {{- if or $isListener (hasKey $fixed $name) (has $name $reserved) }}
      {{- fail (printf "settings.%s cannot be set, because the chart depends on its value" $name) }}
    {{- end }}
    {{- $_ := set $settings $name (ternary (join "," $value) $value (kindIs "slice" $value)) }}
  {{- end }}
{{- end -}}
- name: PYRALOG__SERVER__NODE_NAME
  valueFrom: {fieldRef: {fieldPath: metadata.name}}
{{- range $name, $value := merge $fixed $settings }}
- name: PYRALOG__{{ $name | replace "." "__" | upper }}
  value: {{ ternary $value (toJson $value) (kindIs "string" $value) | quote }}
{{- end }}
{{ include "pyralog.clientEnv" $root }}
{{- end }}

{{- define "pyralog.nodePorts" -}}
- {name: native, port: 7400}
- {name: http, port: 7480}
- {name: kafka, port: 9092}
- {name: redis, port: 6379}
{{- end }}

{{- define "pyralog.queryPorts" -}}
- {name: http, port: 7490}
- {name: postgres, port: 5433}
{{- end }}
