# docs/operate/kubernetes.md explains these values.

# The prefix of all resource names. Default: the release name, followed by `-quorumgate` unless it contains that word.
# The default is cut after 40 characters, so set this if two releases of a namespace differ only after those.
fullnameOverride: ""

image:
  # `config/deploy/image.sh` builds the image.
  repository: quorumgate
  # Default: the chart's appVersion.
  tag: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []

gateway:
  # The gateway configuration, as a map or a string (`--set-file gateway.config=gateway.yaml`).
  # Without one, a new cluster responds with 404, and an existing cluster keeps its active revision.
  # Helm drops the comments of a map, so write a `suppress-warning` comment in a string, or in one of the `files`.
  #
  # Decide here what happens while most voters are down (docs/operate/quorum-loss.md):
  #   quorum_loss: {serve_for: 1h, rate_limits: whole}   the other pods keep serving, with approximate limits and no new revocations
  #   quorum_loss: {serve_for: 0s}                       routes with credentials or quotas return 503 after 5 s; this is the default
  config:
  # More files in the same directory, by name: other parts of the configuration, and public keys.
  files: {}
  # An existing ConfigMap whose keys are the files of the configuration. It replaces `config` and `files`.
  existingConfigMap: ""
  # Apply changes that break the clients of an OpenAPI contract. A rollback always may. Changing this value restarts the voters.
  allowBreaking: false
  # Apply changes that restart a used calendar quota, delete past usage, or remove unspent credit. Changing this value restarts the voters.
  allowDataLoss: false
  # How long a release waits until the cluster has accepted the configuration. Kubernetes can take 90 s to update a mounted ConfigMap.
  timeout: 4m
  # Of the container that applies the configuration, and of hook and backup Jobs.
  resources:
    requests: {cpu: 10m, memory: 32Mi}
    limits: {memory: 256Mi}

# The controller for the Gateway API and Ingress. It merges their routes with `gateway.config`, and is then the only writer of revisions.
controller:
  # Changing this value restarts the voters.
  enabled: false
  # Turn the controller on or off, or change `className`, `hostSharing`, `sslPassthrough`, `watchNamespaces` or `gateway.config`, even if that
  # breaks routes. Set it for one upgrade only.
  allowRouteLoss: false
  # The name of the GatewayClass and the IngressClass, and the prefix of the ClusterRoles. Each release needs its own.
  className: quorumgate
  # Whether to create the GatewayClass. `auto` does if its CRD exists, which `helm template` cannot detect.
  gatewayClass: auto
  # Also serve Ingresses that name no class.
  defaultIngressClass: false
  # If the Ingresses of several namespaces name one host: `exclusive` gives all of its requests to the first namespace, and `merge` gives
  # each its own paths, as ingress-nginx does. `teams.NAMESPACE.hosts` reserves a host in both cases.
  hostSharing: exclusive
  # Honor the annotation `ssl-passthrough`. Any namespace can then have the TLS of its own hosts passed through, past `route_defaults`.
  sslPassthrough: false
  # Serve only these namespaces, with a Role in each instead of a ClusterRole. They must exist. Default: all.
  watchNamespaces: []
  # The profile of routes whose policy names none: `transparent` or `strict`. Default: `route_defaults.profile` of `gateway.config`, or
  # else `transparent`. The other keys of `route_defaults` take precedence over it.
  profile: ""
  # The most connections from one worker to one Service port, unless a policy has `connections_max`. With 0, the profile decides.
  connectionsMax: 0
  # Install the RoutePolicy CRD, unless another release has. It stays after an uninstall.
  installCRD: true
  # Add routes and policies to the roles `admin`, `edit` and `view`. For Gateways, bind the ClusterRole CLASSNAME-gateway-editor.
  aggregateRoles: true
  # The Service of each Gateway, and the one that all Ingresses share.
  service:
    type: LoadBalancer
    annotations: {}
    labels: {}
    # As in `service.externalTrafficPolicy`.
    externalTrafficPolicy: ""
    loadBalancerClass: ""
    loadBalancerSourceRanges: []
    ipFamilyPolicy: ""
  # Only for the Service of Ingresses. A Gateway requests its address in `spec.addresses`.
  ingressService:
    loadBalancerIP: ""
    externalIPs: []
    # For the ports 80 and 443. With 0, Kubernetes chooses.
    nodePort: 0
    httpsNodePort: 0
    # For load balancers that take their address from an annotation.
    annotations: {}
  # One replica writes, and the others stand by.
  replicas: 2
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 1Gi}
  affinity: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""
  podAnnotations: {}
  podLabels: {}
  extraEnv: []

# Settings that are merged into the node file, such as `log`, `limits`, `alerts` or `http.trusted_proxies`. `${NAME}` is expanded.
# `http.workers` defaults to the CPU request, rounded up, and is at least 2.
node: {}

# The certificates for connections between nodes: Secrets with the keys ca.crt, tls.crt and tls.key.
certificates:
  # Default: FULLNAME-voters.
  votersSecret: ""
  # Default: FULLNAME-non-voters.
  nonVotersSecret: ""
  certManager:
    # Let cert-manager create and renew both Secrets.
    enabled: false
    # An issuer whose CA signs only for this cluster, such as {name: gateway-ca, kind: Issuer}. Default: a new self-signed CA.
    issuerRef: {}

voters:
  # 1, 3 or 5. Remove voters from the cluster before you lower it.
  replicas: 3
  storage:
    size: 2Gi
    # Default: the cluster's default class.
    className: ""
  # 1Gi suits about 150,000 tenants with one API key each and 24 months of one quota. `quorumgate plan` shows what your cluster needs.
  resources:
    requests: {cpu: 500m, memory: 256Mi}
    limits: {memory: 1Gi}
  # `DoNotSchedule` leaves a voter pending rather than put it into an overfull zone or machine. Machines then need a zone label.
  whenUnsatisfiable: ScheduleAnyway
  # Replaces the constraints that spread the pods over zones and machines.
  topologySpreadConstraints: []
  affinity: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

# Members that serve requests, never vote, and need no persistent volume. A cluster has at most 25.
nonVoters:
  enabled: false
  # Without autoscaling.
  replicas: 2
  autoscaling:
    enabled: true
    minReplicas: 1
    maxReplicas: 20
    targetCPUUtilizationPercentage: 70
    # The `behavior` of the HorizontalPodAutoscaler.
    behavior: {}
  # A non-voter holds the whole state too, so it needs as much memory as a voter.
  resources:
    requests: {cpu: 500m, memory: 256Mi}
    limits: {memory: 1Gi}
  whenUnsatisfiable: ScheduleAnyway
  topologySpreadConstraints: []
  affinity: {}
  nodeSelector: {}
  tolerations: []
  priorityClassName: ""

# The Service for clients. It selects voters and non-voters.
service:
  type: ClusterIP
  port: 80
  httpsPort: 443
  # The ports of the `listeners` in the gateway configuration, such as [{name: postgres, port: 5432}]. Each may also have a `nodePort`, and
  # a `targetPort` if the listener has another port.
  extraPorts: []
  annotations: {}
  # `Local` preserves the client address, which IP lists and limits by address need. It is the default for a LoadBalancer, unless
  # `node.http.trusted_proxies` or `node.http.proxy_protocol.from` has a private network.
  externalTrafficPolicy: ""
  # With 0, Kubernetes chooses the port.
  nodePort: 0
  httpsNodePort: 0
  loadBalancerClass: ""
  loadBalancerSourceRanges: []
  # SingleStack, PreferDualStack or RequireDualStack.
  ipFamilyPolicy: ""

https:
  # TLS Secrets with the certificates for clients, selected by SNI. Without one, there is no HTTPS port.
  secrets: []

admin:
  # A TLS Secret for the remote admin API and console. With it, the Service FULLNAME-admin has port 9443.
  tlsSecret: ""

# Scheduled backups. They need `admin.tlsSecret`.
backup:
  # A cron schedule in UTC, such as "0 2 * * *". Without one, there are no backups.
  schedule: ""
  # An existing PersistentVolumeClaim for the files.
  claimName: ""
  # The number of backups to keep.
  keep: 14
  # A Secret whose key `token` belongs to an operator with the role `owner`.
  tokenSecret: ""
  # Its host must be a name in the admin certificate. Default: https://FULLNAME-admin:9443.
  adminUrl: ""
  # A Secret whose key ca.crt verifies that certificate. Default: `admin.tlsSecret`.
  caSecret: ""

# Only for `helm template --show-only templates/restore.yaml`.
restore:
  # A file in `backup.claimName`, or `-` for standard input.
  file: ""
  # The claims of the old voters, separated by spaces. Their later revocations stay in effect.
  claims: ""
  # More arguments for `quorumgate cluster restore`, such as --allow-data-loss.
  args: []

# The listener for Envoy's rate limit service, forward auth and /v1/check, on port 8081 of the Service FULLNAME-quota-service.
quotaService:
  enabled: false
  # A headless Service lets Envoy balance its long-lived connections over all pods.
  headless: true
  # A TLS Secret. Either this or `plaintext` is required.
  tlsSecret: ""
  plaintext: false
  # Callers need a certificate from the CA in the key ca.crt of `tlsSecret`.
  requireClientCertificate: false
  # A Secret whose key `token` callers must send. This, `requireClientCertificate` or `allow` is required.
  tokenSecret: ""
  # The networks from which callers are accepted.
  allow: []

# Restricts incoming connections. Each list holds NetworkPolicy peers; an empty one allows every source.
networkPolicy:
  enabled: true
  clients: []
  # For probes and metrics.
  monitoring: [{namespaceSelector: {}}]
  admin: []
  quotaService: [{namespaceSelector: {}}]

# For the Prometheus Operator.
serviceMonitor:
  enabled: false
  interval: 15s
  labels: {}
prometheusRule:
  enabled: false
  labels: {}

# How long a pod must be ready before a rolling update continues.
minReadySeconds: 10
# Longer than the sum of `limits.drain_delay`, `limits.drain_timeout` and 15 s.
terminationGracePeriodSeconds: 60
clusterDomain: cluster.local
# The family of the pods' primary addresses: IPv4 or IPv6.
ipFamily: IPv4
serviceAccountName: ""
podAnnotations: {}
podLabels: {}
# For the pods of hooks, backups and restores, for example to keep the sidecar of a service mesh out.
hookPodAnnotations: {}
hookPodLabels: {}
# The secrets and files that the gateway configuration refers to. Volumes are also mounted where that configuration is read.
extraEnv: []
extraVolumes: []
extraVolumeMounts: []

# These defaults meet the Pod Security Standard `restricted`.
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  fsGroup: 65532
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}
