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
image: "{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}"
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext: {{ toJson .Values.securityContext }}
terminationMessagePolicy: FallbackToLogsOnError
{{- end }}

{{/* The pod template of a member. Takes the root context and the role: `voter` or `non-voter`. */}}
{{- define "quorumgate.memberPod" -}}
{{- $ := first . -}}
{{- $role := last . -}}
{{- $isVoter := eq $role "voter" -}}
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
    # A node reads its file only at startup. The gateway configuration needs no restart.
    checksum/node-file: {{ include "quorumgate.nodeFile" . | sha256sum | quote }}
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
        {{- if $.Values.https.secrets }}
        - {name: https, containerPort: 8443}
        {{- end }}
        {{- if $.Values.admin.tlsSecret }}
        - {name: admin, containerPort: 9443}
        {{- end }}
        {{- if $.Values.quotaService.enabled }}
        - {name: quota-service, containerPort: 8081}
        {{- end }}
      # The health port responds once the stored state is loaded.
      startupProbe: {httpGet: {path: /livez, port: health}, periodSeconds: 1, timeoutSeconds: 3, failureThreshold: 300}
      livenessProbe: {httpGet: {path: /livez, port: health}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
      readinessProbe: {httpGet: {path: /readyz, port: health}, periodSeconds: 2, timeoutSeconds: 3, failureThreshold: 2}
      resources: {{ toJson $workload.resources }}
      volumeMounts:
        - {name: data, mountPath: /data}
        - {name: node-file, mountPath: /etc/quorumgate, readOnly: true}
        {{- range $name, $_ := $secrets }}
        - {name: tls-{{ $name }}, mountPath: /tls/{{ $name }}, readOnly: true}
        {{- end }}
        {{- with $.Values.extraVolumeMounts }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
    {{- if $isVoter }}
    - name: apply
      {{- include "quorumgate.containerDefaults" $ | nindent 6 }}
      args: [apply, /gateway, --watch, 2s, --if-changed, --message, ConfigMap {{ include "quorumgate.gatewayConfigMap" $ }}]
      resources: {{ toJson $.Values.gateway.resources }}
      volumeMounts:
        - {name: gateway, mountPath: /gateway, readOnly: true}
    {{- end }}
  volumes:
    {{- if $isVoter }}
    - {name: gateway, configMap: {name: {{ include "quorumgate.gatewayConfigMap" $ }}}}
    {{- else }}
    - {name: data, emptyDir: {}}
    {{- end }}
    - {name: node-file, configMap: {name: {{ include "quorumgate.fullname" $ }}-node}}
    {{- range $name, $secret := $secrets }}
    - {name: tls-{{ $name }}, secret: {secretName: {{ $secret }}}}
    {{- end }}
    {{- with $.Values.extraVolumes }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
{{- end }}
