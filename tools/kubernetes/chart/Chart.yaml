# The Helm chart of Pyralog. See docs/operate/kubernetes.md.
apiVersion: v2
name: pyralog
description: A Pyralog cluster with query servers, TLS, accounts and an operator
version: 0.3.0
appVersion: 0.3.0
kubeVersion: ">=1.30.0-0"
