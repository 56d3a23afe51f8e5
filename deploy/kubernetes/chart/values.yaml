# All regions share one file of values, and differ only in --set region=NAME. docs/guides/kubernetes.md explains it.

cluster: ""   # the name of the Quorate cluster
region: ""    # the entry of regions that this release runs

# Every region, in the same order everywhere. Add new ones at the end.
#
#   - name: frankfurt
#     peer: fra.example.com:7460   # where all regions reach its Service quorate-peers, which gets this port
#     kind: voter                  # or witness, or learner
#     gateways: 2                  # at fra-gateway-0.example.com:7460 and so on; or a list of host:port
#
# An entry may override storageClass, disruptionBudget, pod, services, sidecar, gateway, and the settings, resources and storage of postgres.
regions: []

# Set exactly one of issuer, secret and insecure.
tls:
  issuer: ""           # an issuer of cert-manager, with the same CA in all regions
  issuerKind: Issuer
  issuerGroup: cert-manager.io
  hosts: []            # with issuer: further DNS names under which applications connect
  secret: ""           # your Secrets NAME, NAME-paxosctl and NAME-gateway-N, each with ca.crt, tls.crt and tls.key
  allowPlain: false    # only while a running cluster moves to TLS
  insecure: false      # no TLS: any pod that reaches the ports can read and change everything

backup:
  store: ""            # s3://BUCKET/PREFIX, or a directory; empty: no backups
  recipients: []       # public keys from paxosctl backup keygen
  claim: ""            # for a directory: the PersistentVolumeClaim that is mounted there, with the same files in all regions
  envSecret: ""        # a Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY
  filesSecret: ""      # a Secret that is mounted at /etc/quorate-backup, for backup.identity_file or the CA of an S3 server

# Further settings of region.yaml, such as {consensus: {lease_duration: 3s}}; see docs/reference/configuration.md.
config: {}

postgres:
  version: 18          # the major version
  image: ""            # by default postgres:VERSION-trixie; name the Debian release in the tag, because its C library sorts your indexes
  database: app
  secret: postgres     # your Secret with the superuser's password in the key "password", the same in all regions
  directory: server    # of the data, in the volume; a new major version needs a new one
  upgradeFrom: 0       # while the regions move to a new major version: the old one
  settings:            # for the server's command line
    shared_preload_libraries: plpgsql
    max_connections: 200       # these two allow eight databases
    max_replication_slots: 24  # from version 18 on, also the default of max_active_replication_origins here
  resources: {}        # without a request or a limit of yours, it requests cpu: 250m and memory: 512Mi
  storage: 100Gi

sidecar:
  image: ""            # by default quorate:VERSION, from make image
  resources: {}        # likewise cpu: 100m and memory: 256Mi. A limit must allow 256Mi (384Mi with feed or backups) plus three times the largest row
  storage: 10Gi        # for the log

gateway:
  resources: {}        # likewise cpu: 100m and memory: 128Mi
  storage: 6Gi         # for the log, which grows to log.max_bytes at most

storageClass: ""       # empty: the default of the Kubernetes cluster

antiAffinity: preferred    # keep the regions of one Kubernetes cluster on different nodes: preferred, required or none
disruptionBudget: false    # true: no drain evicts the region's pod, so a person decides when it goes
awaitSeconds: 240          # how long Helm waits for the region to work; keep Helm's --timeout a minute above it

pod:
  annotations: {}
  imagePullSecrets: []
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

# In the annotations of peers, {host} stands for the host in the member's address, and {member} for its name.
services:
  write: {type: ClusterIP, annotations: {}, sourceRanges: [], useGateways: true}
  read: {type: ClusterIP, annotations: {}, sourceRanges: []}
  peers: {type: ClusterIP, annotations: {}, sourceRanges: []}

# For the Prometheus Operator.
monitoring:
  podMonitor: false
  rules: false         # only where one Prometheus has the metrics of all regions
  labels: {}           # by which your Prometheus selects both
