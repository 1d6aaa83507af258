# No image is published: build it from the repository's Dockerfile and push it to your registry.
image:
  repository: kelda
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

# The number of brokers. A pod's ordinal is its node id.
replicas: 3
# The number of voters of the metadata quorum, which are the first brokers unless `separateControllers`
# is enabled. Cannot change after the installation.
controllers: 3
# To lower `replicas`, run `kelda broker decommission` for each removed node id, and list it here.
decommissioned: []

# Runs the voters in their own StatefulSet, with node ids from 1000. Requires at least three brokers.
# `affinity`, `topologySpreadConstraints`, `nodeSelector` and `tolerations` here replace the brokers' values.
separateControllers:
  # Cannot change after the installation.
  enabled: false
  resources:
    requests:
      cpu: 250m
      memory: 512Mi
  persistence:
    size: 5Gi
    storageClass: ""

# Broker settings under Kafka's names, such as `log.retention.hours: 72`. They are stored in an
# annotation of the pods; pass secret values through `env` or `envFrom`.
config: {}

tls:
  # TLS for clients, and mutual TLS between nodes. Off by default; must be stated beside secretName.
  enabled: null
  # An existing Secret, or the one that cert-manager creates. Nodes load a renewed certificate without a restart.
  secretName: ""
  # The Secret's entry with the private key and certificate chain, in PEM format.
  keystoreKey: tls-combined.pem
  # The Secret's entry with the CA certificates.
  truststoreKey: ca.crt
  # The certificate's subject in RFC 2253 form, which is the principal of the nodes. With SASL, the
  # ports between nodes reject every other subject.
  subject: CN=kelda
  # Whether clients need a certificate: none, requested or required.
  clientAuth: none
  # Requests the certificate from cert-manager.
  certManager:
    enabled: false
    # An issuer that supplies ca.crt, such as {name: my-ca, kind: ClusterIssuer}.
    issuerRef: {}
    # Names and addresses besides those of the pods, the client Service and `external.host`.
    dnsNames: []
    ipAddresses: []
    # The certificate's lifetime, such as 2160h. Default: that of cert-manager.
    duration: ""

# Clients must log in. Requires TLS.
sasl:
  # Off by default; must be stated beside provisioning.users, and beside authorization.enabled without tls.clientAuth.
  enabled: null
  mechanisms: [SCRAM-SHA-512]

# Clients need ACLs. Requires TLS.
authorization:
  # Off by default; must be stated if clients log in. With false, every user may do everything.
  enabled: null
  # Principals besides the nodes that need no ACL, such as User:admin.
  superUsers: []

# A listener for clients outside Kubernetes, with the clients' TLS and logins. Each broker gets a
# Service, and one more is the bootstrap address.
external:
  enabled: false
  # NodePort or LoadBalancer.
  type: NodePort
  # Permits the listener without SASL or client certificates.
  allowUnauthenticated: false
  # The host that each broker advertises, in which {id} is its node id. Default: the address of its
  # Kubernetes node or of its load balancer.
  host: ""
  # The type of the Kubernetes node's address. Default: ExternalIP, or else InternalIP.
  addressType: ""
  # The port of the load balancers.
  port: 9094
  # Broker N gets the node port firstNodePort + N. With 0, Kubernetes assigns the ports.
  firstNodePort: 0
  bootstrapNodePort: 0
  # The Services' externalTrafficPolicy. Local keeps the clients' addresses.
  trafficPolicy: Cluster
  loadBalancerClass: ""
  # The CIDR ranges that the load balancers admit. Default: all.
  sourceRanges: []
  # Annotations of the brokers' Services, in which {id} is the node id, and of the bootstrap Service.
  annotations: {}
  bootstrapAnnotations: {}

# Sets `broker.rack` to a label of each broker's Kubernetes node, and spreads the pods over its values.
rack:
  enabled: false
  label: topology.kubernetes.io/zone

# A Job applies these after each installation, upgrade and rollback. It deletes nothing.
provisioning:
  # - {name: orders, partitions: 12, replicationFactor: 3, config: {retention.ms: 7d}}
  topics: []
  # `key` defaults to password, and `mechanism` to both SCRAM mechanisms.
  # - {name: shop, passwordSecret: {name: shop-login, key: password}, mechanism: SCRAM-SHA-512}
  users: []
  # Operations: producer, consumer, operations. Resources: topics, groups, transactionalIds, cluster.
  # Options: prefixed, hosts, deny. See `kelda acl allow --help`.
  # - {principal: shop, producer: true, topics: [orders]}
  acls: []
  # Owners: user, clientId, ip, or defaultUser, defaultClientId, defaultIp. See `kelda quota set --help`.
  # - {user: shop, config: {producer_byte_rate: 10MiB}}
  quotas: []
  # How long the Job may run, including its wait for the brokers.
  timeoutSeconds: 600

# Objects for the Prometheus operator. Enable at most one of the monitors.
monitoring:
  serviceMonitor:
    enabled: false
  podMonitor:
    enabled: false
  # The alerts of docs/ops/alerts.yml, for this cluster.
  prometheusRule:
    enabled: false
  # The labels by which your Prometheus selects these objects.
  labels: {}
  # Further fields of the monitor's endpoint, such as interval. With logins or ACLs, the nodes take
  # their admin login from the Secret that basicAuth names. Default: a generated Secret, NAME-monitor.
  endpoint: {}

# Admits only the release's own pods to the ports between nodes.
networkPolicy:
  # Default: on, unless clients must log in and no peers are listed.
  enabled: null
  # The NetworkPolicy peers that may reach ports 9092 and 8081. Default: the pods of this namespace.
  clients: []
  # The peers that may reach port 9404. Default: the pods of this namespace; if a monitor is enabled and
  # `enabled` is unset, also the Prometheus operator's pods in any namespace.
  monitoring: []

# The schema registry, on port 8081 of the client Service. It uses the clients' TLS, logins and ACLs.
schemaRegistry:
  enabled: false

# Tiered storage. Each topic also needs `remote.storage.enable=true`.
tiered:
  # The object store, such as s3://bucket/prefix?region=eu-west-1.
  url: ""
  # An existing Secret whose entries become environment variables, such as AWS_ACCESS_KEY_ID and
  # AWS_SECRET_ACCESS_KEY. A pod reads them when it starts.
  secretName: ""
  # Use the cloud identity of `serviceAccountName` or of the machine instead of keys.
  environmentCredentials: false

mirror:
  # An existing Secret with an entry NAME.properties for each mirror, and the files that those name.
  # It is mounted at /etc/kelda/mirrors. See docs/mirror.md.
  secretName: ""

# Runs `kelda restore` in every pod instead of the broker, and then waits. See docs/kubernetes.md.
restore:
  enabled: false
  # Further arguments. Without --apply, the pods only log the plan.
  arguments: []

repair:
  # These pods, such as kelda-1, stay idle with their volume from their next start.
  pods: []

# An existing ServiceAccount. Default: that of the namespace, or one that the chart creates if the
# brokers must look up their rack or address.
serviceAccountName: ""

# One volume for each pod. To change the size later, see docs/kubernetes-operations.md.
persistence:
  size: 20Gi
  # Default: the cluster's default class.
  storageClass: ""

# Kelda starts one thread for each CPU that it may use. Without a CPU limit, set `kelda.cores`.
# `kelda.memory.bytes` defaults to 40% of the memory limit, or of the request if there is no limit.
resources:
  requests:
    cpu: 500m
    memory: 512Mi

# With OnDelete, you restart each pod yourself.
updateStrategy: RollingUpdate
# A pause after a restarted pod has rejoined its ISRs, before the next pod restarts.
minReadySeconds: 0
# How long a deleted pod keeps serving while its stop would cost the quorum or a minimum ISR.
safeStopSeconds: 3600
# The time for the shutdown itself, after that wait.
terminationGracePeriodSeconds: 300

checks:
  # A hook validates the settings and guards the removal of brokers, before Helm changes anything.
  enabled: true
  # Refuses to remove pods with `kubectl scale`. Needs Kubernetes 1.30, and the right to create a
  # ValidatingAdmissionPolicy.
  admissionPolicy: false
# A Job replaces the outdated pods that are down at the start of a rollout. It needs a Role.
replaceStuckPods: true
# The pods of all Jobs.
jobs:
  resources:
    requests:
      cpu: 10m
      memory: 64Mi
    limits:
      cpu: 500m
      memory: 256Mi
  podLabels: {}
  podAnnotations: {}

podSecurityContext:
  runAsNonRoot: true
  runAsUser: 1000
  runAsGroup: 1000
  fsGroup: 1000
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault

# Default: pods prefer separate Kubernetes nodes.
affinity: {}
topologySpreadConstraints: []
nodeSelector: {}
tolerations: []
priorityClassName: ""
# Labels of every object and pod.
commonLabels: {}
podLabels: {}
podAnnotations: {}
env: []
envFrom: []
volumes: []
volumeMounts: []
clusterDomain: cluster.local
