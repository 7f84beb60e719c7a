name: node-1
data: /data/node
cluster:
  listen: 0.0.0.0:7100
  advertise: node-1:7100
  peers: {node-2: "node-2:7100", node-3: "node-3:7100"}
  tls: {ca: /files/pki/ca.pem, certificate: /files/pki/node-1.pem, key: /files/pki/node-1.key}
http: {listen: "0.0.0.0:8080"}
health: {listen: "0.0.0.0:9102", metrics: true}
admin:
  https: {listen: "0.0.0.0:9443", certificate: /files/pki/localhost.pem, key: /files/pki/localhost.key}
