# The values of the chart. docs/kubernetes.md explains how to install, upgrade and scale a release.

image:
  # The repository to which you pushed the image of `make image`.
  repository: dynomite-mp
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
  pullSecrets: []

# ---- layout

# The name of this release's datacenter. It cannot change after the installation.
datacenter: dc1
# Each rack is a StatefulSet, and holds one copy of the data. A rack with a `zone` runs only in that zone.
racks:
  - name: rack1
  - name: rack2
  - name: rack3
nodesPerRack: 1
# Host names of some nodes of a running cluster. The release then becomes a further datacenter of that cluster.
join: []
# The DNS domain of the Kubernetes cluster. It cannot change after the installation.
clusterDomain: cluster.local
# The hash of a new installation, unless settings.hash is set. An upgrade keeps the hash that the cluster has.
initialHash: redis_slot

# ---- nodes

# Settings of every node, as in conf/dynomite.yml. Put quotes around "off" and "no". null removes a setting.
settings:
  hash_tag: "{}"
  replicate_empty_tags: true
  read_consistency: DC_QUORUM
  write_consistency: DC_QUORUM
  load_balancer: true

auth:
  # Whether clients need a password. memcached has no login, so it needs false.
  enabled: true
  # A Secret with the keys cluster-key, admin-token and password. Default: the chart generates one.
  existingSecret: ""

sentinel:
  # Opens port 26379 for Sentinel clients. The setting sentinel_masters has the name for which they ask.
  enabled: false
  # Whether that port needs a password: the key sentinel-password of the Secret.
  auth: false

tls:
  # A Secret with tls.crt, tls.key and ca.crt. With it, the client port and the admin port accept only TLS.
  # Links between nodes always use TLS, with certificates that are derived from the cluster key.
  existingSecret: ""

persistence:
  # The volume claim of each node. Kubernetes does not allow these two to change after the installation.
  size: 16Gi
  storageClass: ""

# With limits.memory, a managed Valkey or Redis refuses writes at three quarters of that limit, less 128 MiB. The rest is for
# the node and for the datastore's fork. settings.datastore_maxmemory_bytes overrides that.
resources:
  requests:
    cpu: 500m
    memory: 512Mi

# The size limit of /dev/shm. Default: enough for settings.io_workers with the default ring buffers.
shmSize: ""
# How long a node may take to load its data before it is restarted.
startupSeconds: 1800
# Whether nodes of different racks must (required) or should (preferred) run on different machines.
antiAffinity: preferred
nodeSelector: {}
tolerations: []
priorityClassName: ""
# A change of these restarts the nodes, one rack at a time.
podAnnotations: {}
podLabels: {}
# For files that settings name, such as aclfile.
extraVolumes: []
extraVolumeMounts: []
# OpenShift assigns its own ids: set runAsUser, runAsGroup and fsGroup to null there.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

# ---- network

service:
  type: ClusterIP
  annotations: {}

networkPolicy:
  enabled: true
  # Lists of NetworkPolicy peers. An empty list admits everyone to the client port or the admin port.
  clients: []
  admin: []
  # Who may reach the peer port, besides the nodes of this release.
  peers: []

# ---- jobs

rollout:
  # The time limit of each job that restarts or scales the cluster. Give helm a --timeout of at least this.
  timeoutSeconds: 3600

jobResources:
  requests:
    cpu: 100m
    memory: 256Mi

backup:
  enabled: false
  schedule: "0 2 * * *"
  # Set one of these two: s3://BUCKET/PREFIX, or the name of a PersistentVolumeClaim.
  location: ""
  existingClaim: ""
  # A Secret whose keys become environment variables, such as AWS_ACCESS_KEY_ID.
  existingSecret: ""
  # For a workload identity that may write to the bucket.
  serviceAccountName: ""
  # How many backups to keep.
  keep: 7
  # Further options of `dynomite-mp backup create`.
  args: []

# ---- monitoring; needs the Prometheus Operator

serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}
  # A Secret with the username and password of a user who may run INFO. Default: Prometheus gets the admin token.
  credentialsSecret: ""

prometheusRule:
  # The alert rules cover every cluster that a Prometheus scrapes, so enable them in one release only.
  enabled: false
  labels: {}
