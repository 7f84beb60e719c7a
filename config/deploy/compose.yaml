# Three nodes and an upstream. `sh config/deploy/up.sh` builds the image and starts everything.
#
#   curl http://127.0.0.1:8101/        node 1; 8102 and 8103 are the others
#   https://localhost:9443/            the console; up.sh prints a token
x-node: &node
  image: quorumgate
  user: "65532:65532"
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  # Longer than a node takes to drain.
  stop_grace_period: 150s
  depends_on: {certificates: {condition: service_completed_successfully}}

services:
  # In production, give each node only its own files, and keep the CA key elsewhere.
  certificates:
    image: quorumgate
    command: [pki, --skip-existing, --out, /files/pki, node-1, node-2, node-3, localhost]
    volumes: ["files:/files"]

  node-1:
    <<: *node
    container_name: quorumgate-node-1
    ports: ["127.0.0.1:8101:8080", "127.0.0.1:9443:9443"]
    volumes: ["./compose/node-1.yaml:/etc/quorumgate/node.yaml:ro", "files:/files:ro", "node-1:/data"]
  node-2:
    <<: *node
    container_name: quorumgate-node-2
    ports: ["127.0.0.1:8102:8080"]
    volumes: ["./compose/node-2.yaml:/etc/quorumgate/node.yaml:ro", "files:/files:ro", "node-2:/data"]
  node-3:
    <<: *node
    container_name: quorumgate-node-3
    ports: ["127.0.0.1:8103:8080"]
    volumes: ["./compose/node-3.yaml:/etc/quorumgate/node.yaml:ro", "files:/files:ro", "node-3:/data"]

  # Creates the cluster. At later starts it finds the existing one and exits with an error, even if node-1 has lost its volume: `--wait`
  # gives the peers time to start and report their cluster.
  first:
    image: quorumgate
    command: [cluster, init, --wait, 30s, --apply, /gateway.yaml]
    network_mode: "service:node-1"
    volumes: ["./compose/gateway.yaml:/gateway.yaml:ro"]
    depends_on: [node-1, node-2, node-3]

  upstream:
    image: quorumgate
    command: [echo, --listen, "0.0.0.0:9000"]
    restart: unless-stopped

volumes: {files: , node-1: , node-2: , node-3: }
