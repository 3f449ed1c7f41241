# The default values of the chart. See docs/operate/kubernetes.md.

# The image from tools/install/Containerfile. It contains the server, the query server and the operator.
image:
  repository: pyralog
  # Empty = the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  # Names of Secrets with registry credentials.
  pullSecrets: []

# Settings of the nodes and the query servers, by section, as in docs/reference/settings.md. For example:
#   settings: {logs: {partitions: 12}, tier: {url: "s3://bucket/prefix"}}
settings: {}

# Sources of further environment variables for the nodes and the query servers, such as credentials for an object store.
envFrom: []

# The DNS suffix of the Kubernetes cluster.
clusterDomain: cluster.local

# The PriorityClass of all pods.
priorityClassName: ""

nodes:
  # 3 to 32.
  replicas: 3
  # Without the operator, a lower number of replicas is accepted only if this has the same value.
  confirmScaleDown: 0
  # Each core is a shard with its own port. Plan one CPU and 1 GiB of memory for each.
  cores: 2
  resources:
    requests: {cpu: "2", memory: 2Gi}
  # These two values cannot change after the installation. An empty class selects the default StorageClass.
  storage:
    size: 20Gi
    className: ""
  # Set this to false only for a test cluster with fewer hosts than nodes.
  onePerHost: true
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}
  podLabels: {}
  serviceAccountAnnotations: {}
  # An existing Secret, initially empty, in which the nodes publish the join token. Empty = the chart creates RELEASE-join.
  joinSecret: ""
  # Further volumes and their mounts, for example for encryption.keys.
  volumes: []
  volumeMounts: []

query:
  # 0 = no query servers.
  replicas: 2
  # Further arguments of `pyralog sql --serve`.
  args: []
  resources:
    requests: {cpu: "1", memory: 4Gi}
  nodeSelector: {}
  tolerations: []
  podAnnotations: {}
  podLabels: {}
  serviceAccountAnnotations: {}

operator:
  # This value cannot change in an upgrade.
  enabled: true
  # A paused operator changes nothing, so that you can drain or remove nodes by hand.
  paused: false
  # Whether a ValidatingAdmissionPolicy rejects a forced replacement of the nodes. Creating it needs cluster-wide permissions.
  admissionPolicy: true
  resources:
    requests: {cpu: 50m, memory: 64Mi}

tls:
  # A Secret with tls.crt, tls.key and ca.crt. Empty = the chart creates a CA, and renews the certificate in each upgrade.
  existingSecret: ""

accounts:
  # A Secret with the passwords admin, operator and query, and the secret flock. Empty = the chart generates them.
  existingSecret: ""

# Access from outside the Kubernetes cluster.
external:
  # Each node gets a load balancer and advertises POD.DOMAIN. The query servers share RELEASE-query.DOMAIN. Empty = off.
  domain: ""
  # Annotations of the load balancer Services.
  annotations: {}
  # Networks that may connect. Empty = all.
  sourceRanges: []

# The default seccomp profiles of container runtimes block io_uring, which the nodes need.
seccomp:
  # Localhost uses tools/install/seccomp.json. Unconfined uses no profile, and needs a privileged namespace.
  type: Localhost
  # Whether a DaemonSet copies the profile to pyralog/NAMESPACE/RELEASE.json in the seccomp directory of each kubelet.
  install: true
  kubeletDirectory: /var/lib/kubelet
  # The path of the profile in that directory if you install it yourself.
  path: pyralog/seccomp.json
