{{- /* The query servers. They form a flock, whose members need DNS names that the certificate covers. */}}
{{- if .Values.query.replicas }}
{{- $name := printf "%s-query" .Release.Name }}
{{- $query := .Values.query }}
{{- $selector := include "pyralog.selector" (list . "query") }}
{{- $host := printf "$(PYRALOG__SERVER__NODE_NAME).%s-flock.%s" .Release.Name (include "pyralog.domain" .) }}
{{- $fixed := dict "server.advertised" $host "query.flock_secret" "/etc/pyralog/flock/secret" }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ quote $name }}
  labels: {{- $selector | nindent 4 }}
spec:
  replicas: {{ $query.replicas }}
  serviceName: {{ .Release.Name }}-flock
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{ merge (fromYaml $selector) $query.podLabels | toJson }}
      annotations: {{ toJson $query.podAnnotations }}
    spec:
      {{- include "pyralog.pod" . | nindent 6 }}
      serviceAccountName: {{ quote $name }}
      nodeSelector: {{ toJson $query.nodeSelector }}
      tolerations: {{ toJson $query.tolerations }}
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- $selector | nindent 14 }}
      initContainers:
        # A query server creates logs, which would keep a single replica if the other nodes had not joined yet.
        - name: wait
          {{- include "pyralog.image" . | nindent 10 }}
          command: [pyralog-operator, wait]
          env:
            {{- include "pyralog.clientEnv" . | nindent 12 }}
            {{- include "pyralog.loginEnv" (list . "query") | nindent 12 }}
          resources: {{ toJson $query.resources }}
          securityContext: {{- include "pyralog.restrictions" . | nindent 12 }}
          volumeMounts:
            - {name: tls, mountPath: /etc/pyralog/tls, readOnly: true}
      containers:
        - name: query
          {{- include "pyralog.image" . | nindent 10 }}
          command: [pyralog, sql, --serve, "--listen=0.0.0.0:7490", "--postgres=0.0.0.0:5433", --flock={{ .Release.Name }}]
          args: {{ toJson $query.args }}
          env:
            {{- include "pyralog.settingsEnv" (list . (dict) $fixed) | nindent 12 }}
            {{- include "pyralog.loginEnv" (list . "query") | nindent 12 }}
          envFrom: {{ toJson .Values.envFrom }}
          resources: {{ toJson $query.resources }}
          securityContext: {{- include "pyralog.restrictions" . | nindent 12 }}
          ports:
            {{- range include "pyralog.queryPorts" . | fromYamlArray }}
            - {name: {{ .name }}, containerPort: {{ .port }}}
            {{- end }}
          readinessProbe:
            tcpSocket: {port: http}
            periodSeconds: 2
          # Gives the Service time to stop sending new connections to this pod.
          lifecycle:
            preStop: {sleep: {seconds: 2}}
          volumeMounts:
            - {name: tls, mountPath: /etc/pyralog/tls, readOnly: true}
            - {name: flock, mountPath: /etc/pyralog/flock, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        # The cache and the spill files.
        - {name: tmp, emptyDir: {}}
        - name: tls
          secret: {secretName: {{ include "pyralog.tlsSecret" . | quote }}, defaultMode: 0440}
        - name: flock
          secret:
            secretName: {{ include "pyralog.accountsSecret" . | quote }}
            defaultMode: 0440
            items: [{key: flock, path: secret}]
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ quote $name }}
  labels: {{- $selector | nindent 4 }}
  annotations: {{ toJson $query.serviceAccountAnnotations }}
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
{{- end }}
