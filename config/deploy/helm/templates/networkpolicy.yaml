{{- if .Values.networkPolicy.enabled }}
{{- $policy := .Values.networkPolicy }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "quorumgate.metadata" (list . "") | nindent 2 }}
spec:
  podSelector:
    matchLabels:
      {{- include "quorumgate.selector" . | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 7100}]
      from: [{podSelector: {matchLabels: {{ include "quorumgate.selector" . | fromYaml | toJson }}}}]
    - ports: [{port: 9102}, {port: 9443}]
      from: [{podSelector: {matchLabels: {{ include "quorumgate.hookSelector" . | fromYaml | toJson }}}}]
    {{- if (.Values.controller).enabled }}
    - ports: [{port: 9444}]
      from: [{podSelector: {matchLabels: {{ include "quorumgate.controllerSelector" . | fromYaml | toJson }}}}]
    # The listeners of Gateways and Ingresses.
    - ports: [{port: 10000, endPort: 10999}]
      {{- with $policy.clients }}
      from: {{ toJson . }}
      {{- end }}
    {{- end }}
    {{- range .Values.service.extraPorts }}
    - ports: [{port: {{ .targetPort | default .port }}}]
      {{- with $policy.clients }}
      from: {{ toJson . }}
      {{- end }}
    {{- end }}
    {{- range $port, $peers := dict "8080" $policy.clients "8443" $policy.clients "8081" $policy.quotaService "9102" $policy.monitoring "9443" $policy.admin }}
    - ports: [{port: {{ $port }}}]
      {{- with $peers }}
      from: {{ toJson . }}
      {{- end }}
    {{- end }}
{{- end }}
