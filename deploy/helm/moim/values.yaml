# docs/operations/kubernetes.md explains how to use this chart.

# Only for the `condition` of a chart that has this one as a dependency.
enabled: true
# All objects are named after this, or after the release if it is empty. Do not change it later.
fullnameOverride: ""
# The address of all listeners: 0.0.0.0 for IPv4, or "::" for IPv6 and IPv4.
listenAddress: 0.0.0.0

image:
  # Build the image with the Dockerfile, push it to your registry, and name it here.
  repository: moim
  # If empty, the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# The Secret whose key `password` has the password. If empty, fullnameOverride or the name of the release.
passwordSecret: ""
# A Secret whose key `secret` has the secret with which the servers authenticate each other (node.peer_secret_file).
# If empty, `helm install` generates one for a new cluster. Set this if a tool such as Argo CD runs `helm template`.
peerSecret: ""
# Another such Secret that the servers accept while you change the secret (node.peer_secret_also_file).
peerSecretAlso: ""

# The number of servers that found the cluster. It never has fewer. Do not change this later.
founders: 3
# If null, upgrades leave the size of the cluster alone, and `kubectl scale` or an autoscaler changes it.
# A number is applied at every upgrade.
replicas: null
# How long a member must be down before it is removed, if its pod was scaled away or has a new volume.
removeAfter: 1m
# How long a server may take to hand over its data when it is scaled away. A restart waits at most this long for a
# server that is down.
terminationGracePeriodSeconds: 21600

# Settings as in moim.toml, such as `node: {memory_bytes: 4294967296}`. See docs/reference/settings.md.
# Namespaces are a list: `cluster: {namespaces: ["carts:conflict=siblings"]}`.
settings:
  cluster: {}
  node: {}
# MOIM_LOG.
logLevel: info

# A server takes half of its memory limit as node.memory_bytes. For pods with a limit of eight cores or more, set
# `settings: {node: {shards: auto}}` before the first start. See docs/operations/install.md#shards.
resources:
  requests: {cpu: "1", memory: 2Gi}
  limits: {memory: 2Gi}

# Kubernetes refuses an upgrade that changes these.
storage:
  size: 100Gi
  # If empty, the default StorageClass.
  className: ""

# Moim counts each pod as a machine. Turn this off only for experiments: one host can then hold all copies of a key.
oneServerPerHost: true

zones:
  # Spreads the pods over zones, and the copies of each key too. Set this before the first start. It adds a ClusterRole
  # that may read nodes.
  enabled: false
  label: topology.kubernetes.io/zone

tls:
  # A Secret with the keys tls.crt, tls.key and ca.crt. If empty, there is no TLS.
  secret: ""
  # The trusted authorities, in a ConfigMap or a Secret. They replace ca.crt of the Secret above. Use this with
  # cert-manager, whose ca.crt never has the old and the new authority together.
  ca: {configMap: "", secret: "", key: ca.crt}
  # node.tls: required, or optional while a running cluster moves to TLS.
  mode: required
  # node.tls_client_certs: "off", optional or required.
  clientCerts: "off"

memcached:
  # Serves Memcached clients on port 11211. See docs/memcached.md for settings.node.memcached_namespace and memcached_user.
  enabled: false

# The Service for clients. It has only the pods that are ready.
service:
  type: ClusterIP
  annotations: {}

disruptionBudget:
  enabled: true
  maxUnavailable: 1

autoscaling:
  # What follows the recommendation of `moim autoscale`: none, keda or hpa.
  driver: none
  minReplicas: 3
  maxReplicas: 9
  # More keys of the policy. `moim autoscale --print-policy` explains them.
  policy:
    processors_percent_min: 25
    processors_percent_max: 60
    disk_percent_min: 50
    disk_percent_max: 75
  resources:
    requests: {cpu: 50m, memory: 64Mi}
    limits: {memory: 256Mi}

# A CronJob that runs `moim backup create --verify` and then `moim backup prune`. See docs/operations/backups.md.
backup:
  # A place such as s3://BUCKET/moim, or /backups together with `claim`. If empty, there is no CronJob.
  place: ""
  schedule: "15 2 * * *"
  # If empty, there is no limit.
  bytesPerSecond: 50MB
  keep: {last: 3, daily: 7, weekly: 4}
  # A Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY.
  envSecret: ""
  # A Secret whose keys become files in /credentials, for a variable such as GOOGLE_APPLICATION_CREDENTIALS.
  fileSecret: ""
  # Labels and annotations of the job's pod. Azure's workload identity needs the label azure.workload.identity/use: "true".
  podLabels: {}
  podAnnotations: {}
  # A service account that has a role in the cloud.
  serviceAccountName: ""
  # Allows getting credentials from the metadata service of the node or the pod.
  instanceCredentials: false
  # An existing PersistentVolumeClaim, which is mounted at /backups.
  claim: ""
  # Add several times the size of the largest key, if that has over 8 MiB.
  resources:
    requests: {cpu: 200m, memory: 128Mi}
    limits: {memory: 512Mi}

# A PodMonitor for the Prometheus Operator.
podMonitor:
  enabled: false
  # A Secret with the keys `username` and `password` of a user who may run INFO.
  userSecret: ""
  labels: {}

podAnnotations: {}
podLabels: {}
nodeSelector: {}
tolerations: []
priorityClassName: ""

# On OpenShift, set runAsUser, runAsGroup and fsGroup to null.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
