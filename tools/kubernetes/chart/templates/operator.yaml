{{- /* The PyralogCluster, and an operator that manages only this release. */}}
{{- if .Values.operator.enabled }}
{{- $name := printf "%s-operator" .Release.Name }}
{{- $selector := include "pyralog.selector" (list . "operator") }}
apiVersion: pyralog.io/v1alpha1
kind: PyralogCluster
metadata:
  name: {{ quote .Release.Name }}
  labels: {{- $selector | nindent 4 }}
spec:
  replicas: {{ .Values.nodes.replicas }}
  paused: {{ .Values.operator.paused }}
  revision: {{ .Release.Revision }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ quote $name }}
  labels: {{- $selector | nindent 4 }}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- $selector | nindent 8 }}
    spec:
      {{- include "pyralog.pod" . | nindent 6 }}
      serviceAccountName: {{ quote $name }}
      nodeSelector: {{ toJson .Values.nodes.nodeSelector }}
      tolerations: {{ toJson .Values.nodes.tolerations }}
      containers:
        - name: operator
          {{- include "pyralog.image" . | nindent 10 }}
          command: [pyralog-operator, run, {{ quote .Release.Name }}]
          env:
            {{- include "pyralog.clientEnv" . | nindent 12 }}
            {{- include "pyralog.loginEnv" (list . "operator") | nindent 12 }}
          resources: {{ toJson .Values.operator.resources }}
          securityContext: {{- include "pyralog.restrictions" . | nindent 12 }}
          volumeMounts:
            - {name: ca, mountPath: /etc/pyralog/tls, readOnly: true}
            - {name: api, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
      volumes:
        - name: ca
          secret:
            secretName: {{ include "pyralog.tlsSecret" . | quote }}
            items: [{key: ca.crt, path: ca.crt}]
        {{- include "pyralog.apiVolume" . | nindent 8 }}
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ quote $name }}
  labels: {{- $selector | nindent 4 }}
---
{{- $pods := list }}
{{- $claims := list }}
{{- range until 32 }}
  {{- $pods = append $pods (printf "%s-%d" $.Release.Name .) }}
  {{- $claims = append $claims (printf "data-%s-%d" $.Release.Name .) }}
{{- end }}
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ quote $name }}
  labels: {{- $selector | nindent 4 }}
rules:
  - {apiGroups: [pyralog.io], resources: [pyralogclusters], resourceNames: [{{ quote .Release.Name }}], verbs: [get]}
  - {apiGroups: [pyralog.io], resources: [pyralogclusters/status], resourceNames: [{{ quote .Release.Name }}], verbs: [patch]}
  - {apiGroups: [apps], resources: [statefulsets], resourceNames: [{{ quote .Release.Name }}], verbs: [get]}
  - {apiGroups: [apps], resources: [statefulsets/scale], resourceNames: [{{ quote .Release.Name }}], verbs: [patch]}
  - {apiGroups: [""], resources: [pods, persistentvolumeclaims], verbs: [list]}
  - {apiGroups: [""], resources: [pods], resourceNames: {{ toJson $pods }}, verbs: [delete]}
  - {apiGroups: [""], resources: [pods/eviction], resourceNames: {{ toJson $pods }}, verbs: [create]}
  - {apiGroups: [""], resources: [persistentvolumeclaims], resourceNames: {{ toJson $claims }}, verbs: [patch, delete]}
  - {apiGroups: [""], resources: [events], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ quote $name }}
  labels: {{- $selector | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ quote $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ quote $name }}, namespace: {{ quote .Release.Namespace }}}
{{- end }}
