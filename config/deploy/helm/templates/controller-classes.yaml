{{- $controller := include "quorumgate.controllerValues" . | fromJson }}
{{- if $controller.enabled }}
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata:
  {{- include "quorumgate.clusterMetadata" (list $ $controller.className) | nindent 2 }}
  {{- if $controller.defaultIngressClass }}
  annotations: {ingressclass.kubernetes.io/is-default-class: "true"}
  {{- end }}
spec:
  controller: {{ $controller.controllerName }}
{{- if $controller.gatewayClass }}
---
apiVersion: gateway.networking.k8s.io/v1
kind: GatewayClass
metadata:
  {{- include "quorumgate.clusterMetadata" (list $ $controller.className) | nindent 2 }}
spec:
  controllerName: {{ $controller.controllerName }}
{{- end }}
{{- end }}
