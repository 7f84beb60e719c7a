{{- /* At the first install, a parent chart has not created its service account or its pull secret yet. */}}
{{- $before := ternary "pre-install,pre-upgrade,pre-rollback" "pre-upgrade,pre-rollback" .Chart.IsRoot }}
{{- $fullname := include "quorumgate.fullname" . }}
{{- $health := printf "%s:9102" (include "quorumgate.votersDomain" .) }}
{{- $hasFiles := or .Values.gateway.config .Values.gateway.files }}
{{- $hasConfig := or $hasFiles .Values.gateway.existingConfigMap }}
{{- $controller := .Values.controller | default dict }}
{{- $extras := include "quorumgate.optionalExtras" . | fromJson }}
{{- $files := include "quorumgate.configurationExtras" . | fromJson }}
{{- $roles := ternary (list "voter" "non-voter") (list "voter") .Values.nonVoters.enabled }}
{{- $nodeFiles := dict }}
{{- range $roles }}{{ $_ := set $nodeFiles (printf "quorumgate/%s.yaml" .) (include "quorumgate.nodeFile" (list $ .)) }}{{ end }}
{{- /* For scheduling a pod and pulling its image. Less than Helm's default timeout. */}}
{{- $startSeconds := 280 }}
{{- $waitSeconds := toDate "2006Z07" "1970Z" | mustDateModify .Values.gateway.timeout | unixEpoch }}

{{- if $hasFiles }}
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
# Fails the release before it changes anything, if a configuration is invalid, a voter would be stopped for good, or routes would be lost.
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "quorumgate.metadata" (list . "-check") | nindent 2 }}
  annotations:
    helm.sh/hook: {{ $before }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: {{ $startSeconds }}
  template:
    {{- include "quorumgate.jobPod" (list . $nodeFiles) | nindent 4 }}
      containers:
        {{- if $hasFiles }}
        - name: configuration
          {{- include "quorumgate.containerDefaults" . | nindent 10 }}
          args: [check, /gateway]
          env: {{ toJson $extras.env }}
          resources: {{ toJson .Values.gateway.resources }}
          volumeMounts:
            - {name: gateway, mountPath: /gateway, readOnly: true}
            {{- range $extras.mounts }}
            - {{ toJson . }}
            {{- end }}
        {{- end }}
        {{- range $roles }}
        - name: {{ . }}-file
          {{- include "quorumgate.containerDefaults" $ | nindent 10 }}
          args: [cluster, verify, --node-file, /etc/quorumgate/{{ . }}.yaml{{ range $extras.variables }}, --optional-variable={{ . }}{{ end }}]
          env:
            - {name: POD_NAME, value: {{ $fullname }}-{{ ternary "0" . (eq . "voter") }}}
            - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
            {{- range $extras.env }}
            - {{ toJson . }}
            {{- end }}
          resources: {{ toJson $.Values.gateway.resources }}
          volumeMounts:
            - {name: node-file, mountPath: /etc/quorumgate, readOnly: true}
        {{- end }}
        - name: voters
          {{- include "quorumgate.containerDefaults" . | nindent 10 }}
          {{- $args := list "cluster" "verify" "--health" $health "--voters" (include "quorumgate.voterNames" .) }}
          {{- /* Without a configuration, the controller keeps the routes of the active revision. */}}
          {{- if and (not $controller.allowRouteLoss) (or $hasConfig (not $controller.enabled)) }}
          {{- $args = append $args (ternary "--controller=off" "--controller=on" (not $controller.enabled)) }}
          {{- end }}
          args: {{ toJson $args }}
          resources: {{ toJson .Values.gateway.resources }}
      volumes:
        {{- include "quorumgate.nodeFileVolume" $roles | nindent 8 }}
        {{- if $hasFiles }}
        - {name: gateway, configMap: {name: {{ $fullname }}-check}}
        {{- range $extras.volumes }}
        - {{ toJson . }}
        {{- end }}
        {{- end }}
{{- if or $hasConfig $controller.enabled }}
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
  backoffLimit: 0
  activeDeadlineSeconds: {{ add $startSeconds $waitSeconds }}
  template:
    {{- include "quorumgate.jobPod" (list . dict) | nindent 4 }}
      containers:
        - name: applied
          {{- include "quorumgate.containerDefaults" . | nindent 10 }}
          {{- $args := list "cluster" "verify" "--health" $health "--wait" .Values.gateway.timeout }}
          {{- if $hasConfig }}{{ $args = concat $args (list "--applied" "/gateway") }}{{ end }}
          {{- if $controller.enabled }}{{ $args = append $args "--controller=connected" }}{{ end }}
          args: {{ toJson $args }}
          resources: {{ toJson .Values.gateway.resources }}
          volumeMounts:
            - {name: gateway, mountPath: /gateway, readOnly: true}
            {{- range $files.mounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - {name: gateway, configMap: {name: {{ include "quorumgate.gatewayConfigMap" . }}}}
        {{- range $files.volumes }}
        - {{ toJson . }}
        {{- end }}
{{- end }}
