{{- if not .Values.gateway.existingConfigMap }}
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quorumgate.metadata" (list . "-gateway") | nindent 2 }}
data:
  {{- include "quorumgate.gatewayFiles" . | nindent 2 }}
{{- else if or .Values.gateway.config .Values.gateway.files }}
{{- fail "Set either gateway.existingConfigMap, or gateway.config and gateway.files." }}
{{- end }}
