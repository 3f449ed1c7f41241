{{- /* The Services: DNS names for the pods, addresses for clients, and load balancers for outside clients. */}}
{{- $name := .Release.Name }}
{{- $external := .Values.external }}

{{- define "pyralog.service" }}
{{- $selector := include "pyralog.selector" (list .root .component) }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ quote .name }}
  labels: {{- $selector | nindent 4 }}
  {{- if .host }}
  {{- $external := .root.Values.external }}
  {{- $host := dict "external-dns.alpha.kubernetes.io/hostname" (printf "%s.%s" .host $external.domain) }}
  annotations: {{ merge $host $external.annotations | toJson }}
  {{- end }}
spec:
  {{- if .host }}
  type: LoadBalancer
  loadBalancerSourceRanges: {{ toJson .root.Values.external.sourceRanges }}
  {{- else if .isHeadless }}
  clusterIP: None
  {{- end }}
  {{- if or .isHeadless .pod }}
  # Nodes must reach each other to become ready, and a node that is not ready can still lead partitions.
  publishNotReadyAddresses: true
  {{- end }}
  selector:
    {{- $selector | nindent 4 }}
    {{- with .pod }}
    statefulset.kubernetes.io/pod-name: {{ . }}
    {{- end }}
  ports: {{ toJson .ports }}
{{- end }}

{{- $node := dict "root" . "component" "node" "ports" (include "pyralog.nodePorts" . | fromYamlArray) }}
{{- include "pyralog.service" (merge (dict "name" $name) $node) }}
{{- include "pyralog.service" (merge (dict "name" (printf "%s-nodes" $name) "isHeadless" true) $node) }}

{{- if $external.domain }}
  {{- $ports := $node.ports }}
  {{- range $core := until (int .Values.nodes.cores) }}
    {{- $ports = append $ports (dict "name" (printf "core-%d" $core) "port" (add 7401 $core)) }}
  {{- end }}
  {{- /* A node that the operator has yet to remove keeps its load balancer until the next upgrade. */}}
  {{- $existing := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 }}
  {{- range $ordinal := until (max .Values.nodes.replicas $existing | int) }}
    {{- $pod := printf "%s-%d" $name $ordinal }}
    {{- include "pyralog.service" (merge (dict "name" (printf "%s-external" $pod) "host" $pod "pod" $pod "ports" $ports) $node) }}
  {{- end }}
{{- end }}

{{- if .Values.query.replicas }}
  {{- $query := dict "root" . "component" "query" "ports" (include "pyralog.queryPorts" . | fromYamlArray) }}
  {{- $host := printf "%s-query" $name }}
  {{- include "pyralog.service" (merge (dict "name" $host) $query) }}
  {{- include "pyralog.service" (merge (dict "name" (printf "%s-flock" $name) "isHeadless" true) $query) }}
  {{- if $external.domain }}
    {{- include "pyralog.service" (merge (dict "name" (printf "%s-external" $host) "host" $host) $query) }}
  {{- end }}
{{- end }}
