# The gateway configuration of a release that sets none.
upstreams: {}
routes:
  - name: placeholder
    match: {path: /}
    access: public
    respond: {status: 200, body: quorumgate is running. Set gateway.config to add your routes.}
