# The number of nodes. Changing it restarts no pod. Before you lower it, remove the last pods' nodes with
# `tollgate cluster remove`. Afterwards, delete their volume claims.
replicas: 3

# How many of the first pods found the cluster; the others only join. It must be more than half of `replicas`: 1 for a single
# node, 3 for up to five nodes, 5 for up to nine. Changing it restarts the pods one by one.
founders: 3

# The name that all nodes share. You cannot change it later.
cluster: tollgate

image:
  # Where you pushed the image that `just dist` builds. The default works for an image that you loaded into kind or minikube.
  repository: tollgate
  # The default is the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# Each pod's volume. You cannot change these values later.
storage:
  size: 8Gi
  # The default is the Kubernetes cluster's default class.
  className: ""

tls:
  # A Secret with tls.crt, tls.key and ca.crt, for all ports of all pods. docs/INSTALL.md says which names it needs.
  secret: ""
  # Accept plain text as well, while a running cluster moves to TLS.
  plaintext: false

tokens:
  # A Secret whose key `token` is the first administrator's token, of 32 characters or more.
  administratorSecret: ""
  # With that Secret, serve only clients that present a token. Use false while you hand out tokens.
  required: true

# Clients call this Service. Outside Kubernetes, they cannot reach single pods: set TOLLGATE_REDIRECT_CLIENTS=false in `env`.
service:
  type: ClusterIP
  annotations: {}

serviceMonitor:
  # Needs the Prometheus Operator.
  enabled: false
  interval: 15s
  labels: {}
  # A Secret whose key `token` may read all resources. Needed if tokens are required.
  tokenSecret: ""

# After SIGTERM, a node serves on for this long while Kubernetes takes it out of the Service.
drainSeconds: 5

# Set no CPU limit: a throttled leader loses its leadership.
resources:
  requests:
    cpu: 500m
    memory: 512Mi
  limits:
    memory: 1Gi

# `required` never puts two pods on one machine. Use `preferred` if you have fewer machines than pods.
antiAffinity: required
nodeSelector: {}
tolerations: []
priorityClassName: ""
podAnnotations: {}
podLabels: {}

# On OpenShift, set the three ids to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

clusterDomain: cluster.local

# Further settings, such as `- {name: TOLLGATE_LOG, value: debug}`. deploy/tollgate.toml names the variable of each.
env: []
# Further files, such as your own presets for TOLLGATE_PRESETS.
volumes: []
volumeMounts: []
