{{/* The fields that all pods share. */}}
{{- define "quorumgate.podDefaults" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext: {{ toJson .Values.podSecurityContext }}
{{- with .Values.imagePullSecrets }}
imagePullSecrets: {{ toJson . }}
{{- end }}
{{- with .Values.serviceAccountName }}
serviceAccountName: {{ . }}
{{- end }}
{{- end }}

{{/* The fields that all containers share. */}}
{{- define "quorumgate.containerDefaults" -}}
{{- $tag := .Values.image.tag | default .Chart.AppVersion -}}
image: "{{ .Values.image.repository }}:{{ ternary $tag (int64 $tag) (kindIs "string" $tag) }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {{ toJson .Values.securityContext }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* The start of a pod that runs once. Takes the root context and more annotations. */}}
{{- define "quorumgate.jobPod" -}}
{{- $ := first . -}}
metadata:
  labels: {{ merge (include "quorumgate.hookSelector" $ | fromYaml) ($.Values.hookPodLabels | default dict) | toJson }}
  annotations: {{ merge (last .) $.Values.hookPodAnnotations | toJson }}
spec:
  {{- include "quorumgate.podDefaults" $ | nindent 2 }}
  restartPolicy: Never
  nodeSelector: {{ toJson $.Values.voters.nodeSelector }}
  tolerations: {{ toJson $.Values.voters.tolerations }}
{{- end }}

{{/*
The volume with the node files of a list of roles. Each is an annotation of the pod, because a ConfigMap would also change under the pods
that a rolling update has not reached.
*/}}
{{- define "quorumgate.nodeFileVolume" -}}
- name: node-file
  downwardAPI:
    items:
      {{- range . }}
      - {path: {{ . }}.yaml, fieldRef: {fieldPath: "metadata.annotations['quorumgate/{{ . }}.yaml']"}}
      {{- end }}
{{- end }}

{{/* The spec of a voter's claim. */}}
{{- define "quorumgate.dataClaim" -}}
accessModes: [ReadWriteOnce]
resources: {requests: {storage: {{ .Values.voters.storage.size }}}}
{{- with .Values.voters.storage.className }}
storageClassName: {{ . }}
{{- end }}
{{- end }}

{{/* The pod template of a member. Takes the root context and the role: `voter` or `non-voter`. */}}
{{- define "quorumgate.memberPod" -}}
{{- $ := first . -}}
{{- $role := last . -}}
{{- $isVoter := eq $role "voter" -}}
{{- $hasController := and $isVoter ($.Values.controller).enabled -}}
{{- $workload := ternary $.Values.voters $.Values.nonVoters $isVoter -}}
{{- $labels := set (include "quorumgate.selector" $ | fromYaml) "app.kubernetes.io/component" $role -}}
{{- $secrets := dict "cluster" (include (ternary "quorumgate.votersSecret" "quorumgate.nonVotersSecret" $isVoter) $) -}}
{{- range $index, $name := $.Values.https.secrets }}{{ $_ := set $secrets (printf "https-%d" $index) $name }}{{ end -}}
{{- with $.Values.admin.tlsSecret }}{{ $_ := set $secrets "admin" . }}{{ end -}}
{{- if $.Values.quotaService.enabled -}}
{{- with $.Values.quotaService.tlsSecret }}{{ $_ := set $secrets "quota-service" . }}{{ end -}}
{{- with $.Values.quotaService.tokenSecret }}{{ $_ := set $secrets "quota-service-token" . }}{{ end -}}
{{- end -}}
metadata:
  labels:
    {{- merge (dict) $labels $.Values.podLabels | toYaml | nindent 4 }}
  annotations:
    kubectl.kubernetes.io/default-container: node
    quorumgate/{{ $role }}.yaml: |
      {{- include "quorumgate.nodeFile" . | nindent 6 }}
    {{- if $hasController }}
    quorumgate/placeholder.yaml: {{ $.Files.Get "files/placeholder.yaml" | quote }}
    {{- end }}
    {{- with $.Values.podAnnotations }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
spec:
  {{- include "quorumgate.podDefaults" $ | nindent 2 }}
  terminationGracePeriodSeconds: {{ $.Values.terminationGracePeriodSeconds }}
  {{- range $key, $value := pick $workload "affinity" "nodeSelector" "tolerations" "priorityClassName" "topologySpreadConstraints" }}
  {{- if $value }}
  {{ $key }}: {{ toJson $value }}
  {{- end }}
  {{- end }}
  {{- if not $workload.topologySpreadConstraints }}
  topologySpreadConstraints:
    {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
    - topologyKey: {{ . }}
      maxSkew: 1
      whenUnsatisfiable: {{ $workload.whenUnsatisfiable }}
      labelSelector: {matchLabels: {{ toJson $labels }}}
    {{- end }}
  {{- end }}
  containers:
    - name: node
      {{- include "quorumgate.containerDefaults" $ | nindent 6 }}
      args: [run, --config, /etc/quorumgate/{{ $role }}.yaml]
      env:
        - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
        - {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
        {{- with $.Values.extraEnv }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      ports:
        - {name: peers, containerPort: 7100}
        - {name: http, containerPort: 8080}
        - {name: health, containerPort: 9102}
        {{- if $hasController }}
        - {name: controller, containerPort: 9444}
        {{- end }}
        {{- if $.Values.https.secrets }}
        - {name: https, containerPort: 8443}
        {{- end }}
        {{- if $.Values.admin.tlsSecret }}
        - {name: admin, containerPort: 9443}
        {{- end }}
        {{- if $.Values.quotaService.enabled }}
        - {name: quota-service, containerPort: 8081}
        {{- end }}
      # Holds a rolling update until the node has rejoined. The threshold is high, because a restart does not bring its peers back.
      startupProbe: {httpGet: {path: /readyz/startup, port: health}, periodSeconds: 1, timeoutSeconds: 3, failureThreshold: 3600}
      livenessProbe: {httpGet: {path: /livez, port: health}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
      readinessProbe: {httpGet: {path: /readyz, port: health}, periodSeconds: 2, timeoutSeconds: 3, failureThreshold: 2}
      resources: {{ toJson $workload.resources }}
      volumeMounts:
        - {name: data, mountPath: /data}
        - {name: node-file, mountPath: /etc/quorumgate, readOnly: true}
        {{- range $name, $_ := $secrets }}
        - {name: tls-{{ $name }}, mountPath: /tls/{{ $name }}, readOnly: true}
        {{- end }}
        {{- if $hasController }}
        - {name: controller-token, mountPath: /tls/controller, readOnly: true}
        {{- end }}
        {{- with $.Values.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    {{- if $isVoter }}
    - name: apply
      {{- include "quorumgate.containerDefaults" $ | nindent 6 }}
      args:
        - apply
        - /gateway
        - --watch=2s
        - --if-changed
        {{- if $hasController }}
        # The directory holds only the placeholder, which makes a new cluster ready. The controller applies everything else.
        - --initial=/gateway/.placeholder
        {{- else }}
        - --require-secrets
        - --report-drift
        - --message=ConfigMap {{ include "quorumgate.gatewayConfigMap" $ }}
        {{- if not $.Values.gateway.existingConfigMap }}
        - --initial=/gateway/.placeholder
        {{- end }}
        {{- if $.Values.gateway.allowBreaking }}
        - --allow-breaking
        {{- end }}
        {{- if $.Values.gateway.allowDataLoss }}
        - --allow-data-loss
        {{- end }}
        {{- end }}
      resources: {{ toJson $.Values.gateway.resources }}
      volumeMounts:
        - {name: {{ if $hasController }}placeholder{{ else }}gateway{{ end }}, mountPath: /gateway, readOnly: true}
        {{- if and $.Values.extraVolumeMounts (not $hasController) }}
        {{- toYaml $.Values.extraVolumeMounts | nindent 8 }}
        {{- end }}
    {{- end }}
  volumes:
    {{- if $hasController }}
    - name: placeholder
      downwardAPI: {items: [{path: .placeholder, fieldRef: {fieldPath: "metadata.annotations['quorumgate/placeholder.yaml']"}}]}
    # Optional, so that a voter never depends on the controller to start.
    - {name: controller-token, secret: {secretName: {{ include "quorumgate.fullname" $ }}-controller, optional: true}}
    {{- else if $isVoter }}
    - {name: gateway, configMap: {name: {{ include "quorumgate.gatewayConfigMap" $ }}}}
    {{- else }}
    - {name: data, emptyDir: {}}
    {{- end }}
    {{- include "quorumgate.nodeFileVolume" (list $role) | nindent 4 }}
    {{- range $name, $secret := $secrets }}
    - {name: tls-{{ $name }}, secret: {secretName: {{ $secret }}}}
    {{- end }}
    {{- with $.Values.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
