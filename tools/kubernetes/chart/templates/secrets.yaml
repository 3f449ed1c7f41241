{{- /* The join token, the passwords and the certificates. All but the server's certificate outlive the release, as its volumes do. */}}
{{- $name := .Release.Name }}

{{- define "pyralog.keptSecret" -}}
apiVersion: v1
kind: Secret
metadata:
  name: {{ (first .).Release.Name }}-{{ last . }}
  labels: {{- include "pyralog.selector" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
{{- end }}

{{- /* Users and pods change these two Secrets. A hook is not part of the manifest, so no rollback or replacement resets them. */}}
{{- if not (or .Values.nodes.joinSecret (lookup "v1" "Secret" .Release.Namespace (printf "%s-join" $name))) }}
---
{{ include "pyralog.keptSecret" (list . "join") }}
    helm.sh/hook: pre-install,pre-upgrade
{{- end }}

{{- if not (or .Values.accounts.existingSecret (lookup "v1" "Secret" .Release.Namespace (printf "%s-accounts" $name))) }}
{{- if lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
  {{- fail (printf "the Secret %s-accounts is missing, and new passwords would not match the accounts: restore it" $name) }}
{{- end }}
---
{{ include "pyralog.keptSecret" (list . "accounts") }}
    helm.sh/hook: pre-install,pre-upgrade
data:
  {{- range list "admin" "operator" "query" "flock" }}
  {{ . }}: {{ randAlphaNum 32 | b64enc }}
  {{- end }}
{{- end }}

{{- if not .Values.tls.existingSecret }}
{{- /* The lifetimes are those of `pyralog tls init`. */}}
{{- $ca := "" }}
{{- with (lookup "v1" "Secret" .Release.Namespace (printf "%s-ca" $name)).data }}
  {{- $ca = buildCustomCert (get . "ca.crt") (get . "ca.key") }}
{{- else }}
  {{- if lookup "v1" "Secret" .Release.Namespace (printf "%s-tls" $name) }}
    {{- fail (printf "the Secret %s-ca is missing: restore it, or delete %[1]s-tls to create a new CA that no client trusts yet" $name) }}
  {{- end }}
  {{- $ca = genCA (printf "Pyralog CA of %s" $name) 7300 }}
{{- end }}
{{- $domain := include "pyralog.domain" . }}
{{- $hosts := list "localhost" (printf "*.%s-nodes.%s" $name $domain) (printf "*.%s-flock.%s" $name $domain) }}
{{- range list $name (printf "%s-query" $name) }}
  {{- $short := printf "%s.%s" . $.Release.Namespace }}
  {{- $hosts = concat $hosts (list . $short (printf "%s.svc" $short) (printf "%s.%s" . $domain)) }}
{{- end }}
{{- with .Values.external.domain }}
  {{- $hosts = append $hosts (printf "*.%s" .) }}
{{- end }}
{{- $certificate := genSignedCert $name (list "127.0.0.1") $hosts 825 $ca }}
---
{{ include "pyralog.keptSecret" (list . "ca") }}
data:
  ca.crt: {{ b64enc $ca.Cert }}
  ca.key: {{ b64enc $ca.Key }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}-tls
  labels: {{- include "pyralog.selector" (list . "tls") | nindent 4 }}
type: kubernetes.io/tls
data:
  ca.crt: {{ b64enc $ca.Cert }}
  tls.crt: {{ b64enc $certificate.Cert }}
  tls.key: {{ b64enc $certificate.Key }}
{{- end }}
