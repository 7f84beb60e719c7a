{{- $before := "pre-install,pre-upgrade,pre-rollback" }}
{{- $health := printf "%s:9102" (include "quorumgate.votersDomain" .) }}

{{- define "quorumgate.hookJob" -}}
backoffLimit: 0
template:
  metadata:
    labels:
      {{- include "quorumgate.hookSelector" . | nindent 6 }}
    annotations: {{ toJson .Values.hookPodAnnotations }}
  spec:
    {{- include "quorumgate.podDefaults" . | nindent 4 }}
    restartPolicy: Never
    nodeSelector: {{ toJson .Values.voters.nodeSelector }}
    tolerations: {{ toJson .Values.voters.tolerations }}
{{- end }}

{{- if not .Values.gateway.existingConfigMap }}
# A copy to check, because the voters would apply the ConfigMap itself at once.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quorumgate.metadata" (list . "-check") | nindent 2 }}
  annotations:
    helm.sh/hook: {{ $before }}
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
data:
  {{- include "quorumgate.gatewayFiles" . | nindent 2 }}
{{- end }}
---
# Fails the release before it changes anything, if the configuration is invalid or a voter would be stopped for good.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "quorumgate.metadata" (list . "-check") | nindent 2 }}
  annotations:
    helm.sh/hook: {{ $before }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  {{- include "quorumgate.hookJob" . | nindent 2 }}
      containers:
        - name: configuration
          {{- include "quorumgate.containerDefaults" . | nindent 10 }}
          args: [check, /gateway]
          env: {{ toJson .Values.extraEnv }}
          resources: {{ toJson .Values.gateway.resources }}
          volumeMounts:
            - {name: gateway, mountPath: /gateway, readOnly: true}
            {{- with .Values.extraVolumeMounts }}
            {{- toYaml . | nindent 12 }}
            {{- end }}
        - name: voters
          {{- include "quorumgate.containerDefaults" . | nindent 10 }}
          args: [cluster, verify, --health, {{ quote $health }}, --voters, {{ include "quorumgate.voterNames" . | quote }}]
          resources: {{ toJson .Values.gateway.resources }}
      volumes:
        - name: gateway
          configMap: {name: {{ .Values.gateway.existingConfigMap | default (printf "%s-check" (include "quorumgate.fullname" .)) }}}
        {{- with .Values.extraVolumes }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
---
# Fails the release unless the cluster accepts the configuration.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "quorumgate.metadata" (list . "-applied") | nindent 2 }}
  annotations:
    helm.sh/hook: post-install,post-upgrade,post-rollback
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  {{- include "quorumgate.hookJob" . | nindent 2 }}
      containers:
        - name: applied
          {{- include "quorumgate.containerDefaults" . | nindent 10 }}
          args: [cluster, verify, --health, {{ quote $health }}, --applied, /gateway, --wait, {{ .Values.gateway.timeout }}]
          resources: {{ toJson .Values.gateway.resources }}
          volumeMounts:
            - {name: gateway, mountPath: /gateway, readOnly: true}
      volumes:
        - {name: gateway, configMap: {name: {{ include "quorumgate.gatewayConfigMap" . }}}}
