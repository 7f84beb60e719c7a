# The node configuration. All keys are listed in docs/reference/node-configuration.md.
name: node-1
data: /var/lib/quorumgate/node
cluster:
  # A single-node cluster. docs/start/systemd.md shows how to add hosts.
  listen: 127.0.0.1:7101
  # Without TLS, any local user could start a node that joins. Another `name` needs its own certificate:
  # see `quorumgate pki --help`.
  tls: {ca: single-node/ca.pem, certificate: single-node/node-1.pem, key: single-node/node-1.key}
http: {listen: "0.0.0.0:8080"}
