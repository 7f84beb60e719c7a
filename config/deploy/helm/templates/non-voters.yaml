{{- if .Values.nonVoters.enabled }}
{{- $autoscaling := .Values.nonVoters.autoscaling }}
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "quorumgate.metadata" (list . "-non-voters") | nindent 2 }}
spec:
  {{- if not $autoscaling.enabled }}
  replicas: {{ .Values.nonVoters.replicas }}
  {{- end }}
  minReadySeconds: {{ .Values.minReadySeconds }}
  selector:
    matchLabels:
      {{- include "quorumgate.selector" . | nindent 6 }}
      app.kubernetes.io/component: non-voter
  template:
    {{- include "quorumgate.memberPod" (list . "non-voter") | nindent 4 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "quorumgate.metadata" (list . "-non-voters") | nindent 2 }}
spec:
  maxUnavailable: 25%
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "quorumgate.selector" . | nindent 6 }}
      app.kubernetes.io/component: non-voter
{{- if $autoscaling.enabled }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata:
  {{- include "quorumgate.metadata" (list . "-non-voters") | nindent 2 }}
spec:
  scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: {{ include "quorumgate.fullname" . }}-non-voters}
  minReplicas: {{ $autoscaling.minReplicas }}
  maxReplicas: {{ $autoscaling.maxReplicas }}
  metrics:
    - type: Resource
      resource: {name: cpu, target: {type: Utilization, averageUtilization: {{ $autoscaling.targetCPUUtilizationPercentage }}}}
  {{- with $autoscaling.behavior }}
  behavior: {{ toJson . }}
  {{- end }}
{{- end }}
{{- end }}
