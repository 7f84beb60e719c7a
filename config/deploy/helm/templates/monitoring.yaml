{{- if .Values.serviceMonitor.enabled }}
apiVersion: v1
kind: Service
metadata:
  {{- include "quorumgate.metadata" (list . "-metrics") | nindent 2 }}
    app.kubernetes.io/component: metrics
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "quorumgate.selector" . | nindent 4 }}
  ports:
    - {name: health, port: 9102, targetPort: health}
---
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  {{- include "quorumgate.metadata" (list . "") | nindent 2 }}
    {{- with .Values.serviceMonitor.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  selector:
    matchLabels:
      {{- include "quorumgate.selector" . | nindent 6 }}
      app.kubernetes.io/component: metrics
  endpoints:
    - port: health
      interval: {{ .Values.serviceMonitor.interval }}
      # The labels that the alerting rules expect.
      relabelings:
        - {action: replace, targetLabel: job, replacement: quorumgate}
        - {action: replace, targetLabel: cluster, replacement: {{ .Release.Namespace }}/{{ include "quorumgate.fullname" . }}}
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
{{- if (.Values.controller).enabled }}
        - action: replace
          sourceLabels: [__meta_kubernetes_pod_label_app_kubernetes_io_name]
          regex: quorumgate-controller
          targetLabel: job
          replacement: quorumgate-controller
---
apiVersion: v1
kind: Service
metadata:
  {{- include "quorumgate.metadata" (list . "-controller-metrics") | nindent 2 }}
    app.kubernetes.io/component: metrics
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "quorumgate.controllerSelector" . | nindent 4 }}
  ports:
    - {name: health, port: 9102, targetPort: health}
{{- end }}
{{- end }}
{{- if .Values.prometheusRule.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  {{- include "quorumgate.metadata" (list . "") | nindent 2 }}
    {{- with .Values.prometheusRule.labels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- .Files.Get "files/prometheus.rules.yaml" | nindent 2 }}
{{- end }}
