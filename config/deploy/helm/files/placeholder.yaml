# The gateway configuration of a new cluster whose release sets none.
upstreams: {}
routes:
  - name: placeholder
    match: {path: /}
    access: public
    respond: {status: 404, body: quorumgate is running. Set gateway.config to add your routes.}
