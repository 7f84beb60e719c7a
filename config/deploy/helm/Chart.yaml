apiVersion: v2
name: quorumgate
description: An API gateway cluster with exact cluster-wide rate limits and quotas
type: application
version: 0.7.0
appVersion: 0.7.0
kubeVersion: ">=1.27.0-0"
