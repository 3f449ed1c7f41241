{{- /* Rejects a forced replacement of the StatefulSet, which would reset the omitted `replicas` to 1. */}}
{{- if and .Values.operator.enabled .Values.operator.admissionPolicy }}
{{- $name := printf "pyralog.%s.%s" .Release.Namespace .Release.Name }}
{{- $selector := include "pyralog.selector" (list . "operator") }}
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels: {{- $selector | nindent 4 }}
spec:
  matchConstraints:
    namespaceSelector:
      matchLabels: {kubernetes.io/metadata.name: {{ quote .Release.Namespace }}}
    # The operator and `kubectl scale` use the scale subresource, which this rule does not match.
    resourceRules:
      - {apiGroups: [apps], apiVersions: [v1], resources: [statefulsets], resourceNames: [{{ quote .Release.Name }}], operations: [UPDATE]}
  validations:
    - expression: object.spec.replicas >= oldObject.spec.replicas
      message: "this update would stop Pyralog nodes: upgrade without forced replacement, and scale with nodes.replicas"
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels: {{- $selector | nindent 4 }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
{{- end }}
