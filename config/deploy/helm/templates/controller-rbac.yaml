{{- $controller := include "quorumgate.controllerValues" . | fromJson }}
{{- if $controller.enabled }}
{{- $name := printf "%s-controller" (include "quorumgate.fullname" .) }}
{{- /* Unique in the Kubernetes cluster, unlike the name of a release. */}}
{{- $class := $controller.className }}
{{- $edit := "[get, list, watch, create, update, patch, delete, deletecollection]" }}
apiVersion: v1
kind: ServiceAccount
metadata:
  {{- include "quorumgate.metadata" (list . "-controller") | nindent 2 }}
automountServiceAccountToken: false
{{- range $controller.watchNamespaces }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "quorumgate.clusterMetadata" (list $ (print $class "-watcher")) | nindent 2 }}
  namespace: {{ quote . }}
rules:
  {{- include "quorumgate.namespaceRules" $ | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "quorumgate.clusterMetadata" (list $ (print $class "-watcher")) | nindent 2 }}
  namespace: {{ quote . }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $class }}-watcher}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote $.Release.Namespace }}}]
{{- else }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  {{- include "quorumgate.clusterMetadata" (list $ (print $class "-controller")) | nindent 2 }}
rules:
  {{- include "quorumgate.namespaceRules" $ | nindent 2 }}
  - {apiGroups: [""], resources: [namespaces], verbs: [list, watch]}
  - {apiGroups: [networking.k8s.io], resources: [ingressclasses], verbs: [list, watch]}
  - {apiGroups: [gateway.networking.k8s.io], resources: [gatewayclasses], verbs: [list, watch]}
  - {apiGroups: [gateway.networking.k8s.io], resources: [gatewayclasses/status], verbs: [patch]}
  # To confirm that a kind is not installed, before it counts as having no objects.
  - apiGroups: [apiextensions.k8s.io]
    resources: [customresourcedefinitions]
    resourceNames:
      - routepolicies.quorumgate.dev
      {{- range list "gatewayclasses" "gateways" "httproutes" "grpcroutes" "tlsroutes" "tcproutes" "referencegrants" "backendtlspolicies" }}
      - {{ . }}.gateway.networking.k8s.io
      {{- end }}
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  {{- include "quorumgate.clusterMetadata" (list $ (print $class "-controller")) | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $class }}-controller}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}]
{{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  {{- include "quorumgate.metadata" (list . "-controller") | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [services], verbs: [list, watch, create, patch, delete]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $name }}], verbs: [get]}
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ $name }}], verbs: [get, patch]}
  # Kubernetes cannot limit `create` to a name.
  - {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
  - {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [{{ $name }}], verbs: [get, update]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  {{- include "quorumgate.metadata" (list . "-controller") | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: [{kind: ServiceAccount, name: {{ $name }}, namespace: {{ quote .Release.Namespace }}}]
{{- if or $controller.aggregateRoles (not $controller.watchNamespaces) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  {{- include "quorumgate.clusterMetadata" (list $ (print $class "-route-viewer")) | nindent 2 }}
    rbac.authorization.k8s.io/aggregate-to-view: {{ quote $controller.aggregateRoles }}
rules:
  - apiGroups: [gateway.networking.k8s.io]
    resources: [gateways, httproutes, grpcroutes, tlsroutes, tcproutes, referencegrants, backendtlspolicies]
    verbs: [get, list, watch]
  - {apiGroups: [quorumgate.dev], resources: [routepolicies], verbs: [get, list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  {{- include "quorumgate.clusterMetadata" (list $ (print $class "-route-editor")) | nindent 2 }}
    rbac.authorization.k8s.io/aggregate-to-edit: {{ quote $controller.aggregateRoles }}
    rbac.authorization.k8s.io/aggregate-to-admin: {{ quote $controller.aggregateRoles }}
rules:
  - {apiGroups: [gateway.networking.k8s.io], resources: [httproutes, grpcroutes, tlsroutes, tcproutes, referencegrants, backendtlspolicies], verbs: {{ $edit }}}
  - {apiGroups: [quorumgate.dev], resources: [routepolicies], verbs: {{ $edit }}}
---
# Not aggregated, because each Gateway costs a load balancer. Bind it in the namespaces that may have Gateways.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  {{- include "quorumgate.clusterMetadata" (list $ (print $class "-gateway-editor")) | nindent 2 }}
rules:
  - {apiGroups: [gateway.networking.k8s.io], resources: [gateways], verbs: {{ $edit }}}
{{- end }}
{{- end }}
