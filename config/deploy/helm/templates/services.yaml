apiVersion: v1
kind: Service
metadata:
  {{- include "quorumgate.metadata" (list . "") | nindent 2 }}
  {{- with .Values.service.annotations }}
  annotations: {{ toJson . }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  {{- with include "quorumgate.trafficPolicy" (list . .Values.service) }}
  externalTrafficPolicy: {{ quote . }}
  {{- end }}
  {{- range $key, $value := pick .Values.service "ipFamilyPolicy" "loadBalancerClass" "loadBalancerSourceRanges" }}
  {{- if $value }}
  {{ $key }}: {{ toJson $value }}
  {{- end }}
  {{- end }}
  selector:
    {{- include "quorumgate.selector" . | nindent 4 }}
  ports:
    - {name: http, port: {{ .Values.service.port }}, targetPort: http{{ with .Values.service.nodePort }}, nodePort: {{ . }}{{ end }}}
    {{- if .Values.https.secrets }}
    - {name: https, port: {{ .Values.service.httpsPort }}, targetPort: https{{ with .Values.service.httpsNodePort }}, nodePort: {{ . }}{{ end }}}
    {{- end }}
    {{- range .Values.service.extraPorts }}
    {{- $target := .targetPort | default .port | toString }}
    {{- if has $target (list "7100" "8081" "9102" "9443" "9444") }}
    {{- fail (printf "service.extraPorts would expose the node's own port %s. Give the listener another port, and name it in targetPort." $target) }}
    {{- end }}
    - {{ merge (dict) . (dict "targetPort" .port) | toJson }}
    {{- end }}
{{- if .Values.admin.tlsSecret }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "quorumgate.metadata" (list . "-admin") | nindent 2 }}
spec:
  selector:
    {{- include "quorumgate.selector" . | nindent 4 }}
    app.kubernetes.io/component: voter
  ports:
    - {name: https, port: 9443, targetPort: admin}
{{- end }}
{{- if .Values.quotaService.enabled }}
---
apiVersion: v1
kind: Service
metadata:
  {{- include "quorumgate.metadata" (list . "-quota-service") | nindent 2 }}
spec:
  {{- if .Values.quotaService.headless }}
  clusterIP: None
  {{- end }}
  selector:
    {{- include "quorumgate.selector" . | nindent 4 }}
  ports:
    - {name: quota-service, port: 8081, targetPort: quota-service}
{{- end }}
