# What the cluster must deliver during the outage.
expect:
  - {served: at least 85%, tenant: acme}
  - {admitted: 0, tenant: mallory}
  - {utilisation: at least 70%, quota: per-tenant, tenant: globex}
  - {recovery: at most 3s}
