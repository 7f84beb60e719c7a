{{- include "quorumgate.checkName" . -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  {{- include "quorumgate.metadata" (list . "") | nindent 2 }}
spec:
  replicas: {{ .Values.voters.replicas }}
  serviceName: {{ include "quorumgate.fullname" . }}-voters
  # A voter becomes ready only together with its peers.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.minReadySeconds }}
  persistentVolumeClaimRetentionPolicy: {whenDeleted: Retain, whenScaled: Retain}
  selector:
    matchLabels:
      {{- include "quorumgate.selector" . | nindent 6 }}
      app.kubernetes.io/component: voter
  template:
    {{- include "quorumgate.memberPod" (list . "voter") | nindent 4 }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata: {name: data}
      spec:
        {{- include "quorumgate.dataClaim" . | nindent 8 }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "quorumgate.metadata" (list . "-voters") | nindent 2 }}
spec:
  clusterIP: None
  # Voters must find each other before they are ready.
  publishNotReadyAddresses: true
  selector:
    {{- include "quorumgate.selector" . | nindent 4 }}
    app.kubernetes.io/component: voter
  ports:
    - {name: peers, port: 7100, targetPort: peers}
    - {name: health, port: 9102, targetPort: health}
    {{- if (.Values.controller).enabled }}
    - {name: controller, port: 9444, targetPort: 9444}
    {{- end }}
---
# A voter without a quorum looks up here whether the others still serve.
apiVersion: v1
kind: Service
metadata:
  {{- include "quorumgate.metadata" (list . "-ready-voters") | nindent 2 }}
spec:
  clusterIP: None
  selector:
    {{- include "quorumgate.selector" . | nindent 4 }}
    app.kubernetes.io/component: voter
  ports:
    - {name: peers, port: 7100, targetPort: peers}
{{- if gt (int .Values.voters.replicas) 1 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "quorumgate.metadata" (list . "-voters") | nindent 2 }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      {{- include "quorumgate.selector" . | nindent 6 }}
      app.kubernetes.io/component: voter
{{- end }}
