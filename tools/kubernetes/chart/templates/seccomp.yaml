{{- /* Copies the image's seccomp profile to each host that can run a node. */}}
{{- if and .Values.seccomp.install (eq .Values.seccomp.type "Localhost") }}
{{- $selector := include "pyralog.selector" (list . "seccomp") }}
{{- $path := include "pyralog.seccompPath" . }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ .Release.Name }}-seccomp
  labels: {{- $selector | nindent 4 }}
spec:
  updateStrategy:
    rollingUpdate: {maxUnavailable: 100%}
  selector:
    matchLabels: {{- $selector | nindent 6 }}
  template:
    metadata:
      labels: {{- $selector | nindent 8 }}
    spec:
      {{- include "pyralog.pod" . | nindent 6 }}
      nodeSelector: {{ toJson .Values.nodes.nodeSelector }}
      tolerations: {{ toJson .Values.nodes.tolerations }}
      containers:
        - name: install
          {{- include "pyralog.image" . | nindent 10 }}
          command: [pyralog-operator, install, /usr/share/pyralog/seccomp.json, /profiles/{{ base $path }}]
          resources:
            requests: {cpu: 1m, memory: 16Mi}
          securityContext:
            {{- include "pyralog.restrictions" . | nindent 12 }}
            # The directory on the host belongs to root.
            runAsNonRoot: false
            runAsUser: 0
          volumeMounts:
            - {name: profiles, mountPath: /profiles}
      volumes:
        - name: profiles
          hostPath:
            path: {{ printf "%s/seccomp/%s" .Values.seccomp.kubeletDirectory (dir $path) | quote }}
            type: DirectoryOrCreate
{{- end }}
