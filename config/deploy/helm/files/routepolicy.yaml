apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: routepolicies.quorumgate.dev
  # Deleting the definition would delete every policy.
  annotations:
    helm.sh/resource-policy: keep
    argocd.argoproj.io/sync-options: Delete=false,Prune=false
spec:
  group: quorumgate.dev
  scope: Namespaced
  names: {kind: RoutePolicy, listKind: RoutePolicyList, plural: routepolicies, singular: routepolicy, categories: [gateway-api]}
  versions:
    - name: v1alpha1
      served: true
      storage: true
      subresources: {status: {}}
      additionalPrinterColumns:
        - {name: Accepted, type: string, jsonPath: '.status.conditions[?(@.type=="Accepted")].status'}
        - {name: Reason, type: string, jsonPath: '.status.conditions[?(@.type=="Accepted")].reason'}
        - {name: Age, type: date, jsonPath: .metadata.creationTimestamp}
      schema:
        openAPIV3Schema:
          description: >-
            The access rules and quotas of routes in this namespace. A route refers to it with an ExtensionRef filter, and an Ingress
            with the annotation quorumgate.dev/policy. While it is missing or invalid, those routes respond with 500.
          type: object
          required: [spec]
          properties:
            apiVersion: {type: string}
            kind: {type: string}
            metadata: {type: object}
            spec:
              description: >-
                Keys in the syntax of a route. They may name only what `teams` grants to this namespace. Errors are reported in the
                condition Accepted.
              type: object
              required: [access]
              # The chart adds the `properties` of routepolicy-spec.json, and an admission policy that rejects unknown keys. They are
              # preserved here, because the API server would otherwise drop a misspelled key, and with it a restriction.
              x-kubernetes-preserve-unknown-fields: true
            status:
              type: object
              properties:
                conditions:
                  type: array
                  maxItems: 8
                  x-kubernetes-list-type: map
                  x-kubernetes-list-map-keys: [type]
                  items:
                    type: object
                    required: [type, status]
                    properties:
                      type: {type: string}
                      status: {type: string, enum: ["True", "False", Unknown]}
                      reason: {type: string}
                      message: {type: string}
                      observedGeneration: {type: integer, format: int64}
                      lastTransitionTime: {type: string, format: date-time}
