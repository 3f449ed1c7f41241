{{- /* The storage nodes, their disruption budget, and their access to the join token. */}}
{{- $name := .Release.Name }}
{{- $nodes := .Values.nodes }}
{{- $join := $nodes.joinSecret | default (printf "%s-join" $name) }}
{{- $selector := include "pyralog.selector" (list . "node") }}

{{- /* A pod's revision label is the StatefulSet's name and 11 more characters, and has at most 63. */}}
{{- if not (regexMatch "^[a-z]([a-z0-9-]{0,44}[a-z0-9])?$" $name) }}
  {{- fail "the release name must start with a letter, and have at most 46 letters, digits and hyphens" }}
{{- end }}
{{- /* With --reuse-values, an old confirmation would otherwise apply to a later scale-down. */}}
{{- if and $nodes.confirmScaleDown (ne (int $nodes.confirmScaleDown) (int $nodes.replicas)) }}
  {{- fail "nodes.confirmScaleDown differs from nodes.replicas: set it to 0 unless you have just removed nodes" }}
{{- end }}
{{- with lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
  {{- if ne (dig "metadata" "annotations" "pyralog.io/operator" "" .) (toString $.Values.operator.enabled) }}
    {{- fail "operator.enabled cannot change in an upgrade: uninstall and install the release, which keeps its data" }}
  {{- end }}
  {{- $wanted := int $nodes.replicas }}
  {{- if and (not $.Values.operator.enabled) (lt $wanted (int .spec.replicas)) (ne $wanted (int $nodes.confirmScaleDown)) }}
    {{- fail (printf "drain and remove the nodes from %s-%d upwards first, and then set nodes.confirmScaleDown=%[2]d" $name $wanted) }}
  {{- end }}
{{- end }}

{{- define "pyralog.nodeContainer" -}}
{{- $host := printf "$(PYRALOG__SERVER__NODE_NAME).%s-nodes.%s" .Release.Name (include "pyralog.domain" .) }}
{{- $external := printf "$(PYRALOG__SERVER__NODE_NAME).%s" .Values.external.domain }}
{{- $defaults := dict "server.pin" false "cluster.rack" "$(ZONE)" "kafka.listen" "0.0.0.0:9092" "redis.listen" "0.0.0.0:6379" }}
{{- $fixed := dict "server.data_dir" "/var/lib/pyralog/data" "server.shards" .Values.nodes.cores }}
{{- $_ := merge $fixed (dict "server.listen" "0.0.0.0:7400" "http.listen" "0.0.0.0:7480" "cluster.listen" "0.0.0.0:7500") }}
{{- $_ := merge $fixed (dict "cluster.advertised" $host "server.advertised" (ternary $host $external (empty .Values.external.domain))) }}
{{- include "pyralog.image" . }}
env:
  - name: ZONE
    valueFrom: {fieldRef: {fieldPath: "metadata.labels['topology.kubernetes.io/zone']"}}
  {{- include "pyralog.settingsEnv" (list . $defaults $fixed) | nindent 2 }}
envFrom: {{ toJson .Values.envFrom }}
resources: {{ toJson .Values.nodes.resources }}
securityContext:
  {{- include "pyralog.restrictions" . | nindent 2 }}
  seccompProfile:
    type: {{ .Values.seccomp.type }}
    {{- if eq .Values.seccomp.type "Localhost" }}
    localhostProfile: {{ include "pyralog.seccompPath" . }}
    {{- end }}
volumeMounts:
  - {name: data, mountPath: /var/lib/pyralog}
  - {name: tls, mountPath: /etc/pyralog/tls, readOnly: true}
  - {name: tmp, mountPath: /tmp}
  {{- range .Values.nodes.volumeMounts }}
  - {{ toJson . }}
  {{- end }}
{{- end }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $name }}
  labels: {{- $selector | nindent 4 }}
  annotations:
    pyralog.io/operator: {{ quote .Values.operator.enabled }}
spec:
  {{- if .Values.operator.enabled }}
  updateStrategy: {type: OnDelete}
  {{- else }}
  replicas: {{ $nodes.replicas }}
  updateStrategy: {type: RollingUpdate}
  # Readiness does not cover replication lag, so this gives a restarted node time to catch up.
  minReadySeconds: 10
  {{- end }}
  serviceName: {{ $name }}-nodes
  # A node is ready only with a quorum, so the pods of a stopped cluster must start together.
  podManagementPolicy: Parallel
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{ merge (fromYaml $selector) $nodes.podLabels | toJson }}
      annotations: {{ toJson $nodes.podAnnotations }}
    spec:
      {{- include "pyralog.pod" . | nindent 6 }}
      serviceAccountName: {{ quote $name }}
      terminationGracePeriodSeconds: 90
      nodeSelector: {{ toJson $nodes.nodeSelector }}
      tolerations: {{ toJson $nodes.tolerations }}
      {{- if $nodes.onePerHost }}
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- $selector | nindent 18 }}
      {{- end }}
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- $selector | nindent 14 }}
      initContainers:
        - name: prepare
          command: [pyralog-operator, prepare]
          args:
            - --founder={{ $name }}-0
            - --token-secret={{ $join }}
            {{- range until 3 }}
            - --claim=data-{{ $name }}-{{ . }}
            {{- end }}
            - --passwords=/etc/pyralog/accounts
            - --account=admin
            - --account=operator admin:server
            - >-
              --account=query read:server manage:query read:log:* read:log:_schemas manage:log:_db.* write:transaction:db.*
              manage:log:_flock.{{ $name }}
          {{- include "pyralog.nodeContainer" . | nindent 10 }}
            - {name: accounts, mountPath: /etc/pyralog/accounts, readOnly: true}
            - {name: api, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
      containers:
        - name: pyralog
          command: [pyralog, serve]
          {{- include "pyralog.nodeContainer" . | nindent 10 }}
          ports:
            {{- range include "pyralog.nodePorts" . | fromYamlArray }}
            - {name: {{ .name }}, containerPort: {{ .port }}}
            {{- end }}
          # Recovery after a crash may take up to an hour before the node is restarted.
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 2
            failureThreshold: 1800
          # /healthz ignores the quorum, so an outage of other nodes does not restart this one.
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
      volumes:
        - {name: tmp, emptyDir: {}}
        - name: tls
          secret: {secretName: {{ include "pyralog.tlsSecret" . | quote }}, defaultMode: 0440}
        - name: accounts
          secret: {secretName: {{ include "pyralog.accountsSecret" . | quote }}, defaultMode: 0440}
        {{- include "pyralog.apiVolume" . | nindent 8 }}
        {{- range $nodes.volumes }}
        - {{ toJson . }}
        {{- end }}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with $nodes.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests: {storage: {{ quote $nodes.storage.size }}}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ quote $name }}
  labels: {{- $selector | nindent 4 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- $selector | nindent 6 }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  annotations: {{ toJson $nodes.serviceAccountAnnotations }}
  name: {{ quote $name }}
  labels: {{- $selector | nindent 4 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ quote $name }}
  labels: {{- $selector | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ quote $join }}], verbs: [get, patch]}
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    resourceNames: [data-{{ $name }}-0, data-{{ $name }}-1, data-{{ $name }}-2]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ quote $name }}
  labels: {{- $selector | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ quote $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ quote $name }}, namespace: {{ quote .Release.Namespace }}}
