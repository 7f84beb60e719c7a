{{- $controller := include "quorumgate.controllerValues" . | fromJson }}
{{- if $controller.enabled }}
{{- $name := printf "%s-controller" (include "quorumgate.fullname" .) }}
{{- $selector := include "quorumgate.controllerSelector" . | fromYaml }}
{{- $files := include "quorumgate.configurationExtras" . | fromJson }}
{{- $serviceSpec := dict "type" "LoadBalancer" }}
{{- range $key, $value := omit $controller.service "annotations" "labels" }}{{ if $value }}{{ $_ := set $serviceSpec $key $value }}{{ end }}{{ end }}
{{- with include "quorumgate.trafficPolicy" (list . $controller.service) }}{{ $_ := set $serviceSpec "externalTrafficPolicy" . }}{{ end }}
{{- $service := dict "metadata" (pick $controller.service "annotations" "labels") "spec" $serviceSpec }}
{{- $ingressService := dict }}
{{- range $key, $value := $controller.ingressService }}{{ if $value }}{{ $_ := set $ingressService $key $value }}{{ end }}{{ end }}
{{- if and (pick $ingressService "nodePort" "httpsNodePort") (eq $serviceSpec.type "ClusterIP") }}
{{- fail "The node ports of controller.ingressService need controller.service.type NodePort or LoadBalancer." }}
{{- end }}
{{- if and $ingressService.loadBalancerIP (ne $serviceSpec.type "LoadBalancer") }}
{{- fail "controller.ingressService.loadBalancerIP needs controller.service.type LoadBalancer. Otherwise use externalIPs." }}
{{- end }}
{{- $deployed := dig "metadata" "annotations" dict (lookup "v1" "ConfigMap" .Release.Namespace $name) }}
{{- if and $deployed (not $controller.allowRouteLoss) }}
{{- if and (eq (get $deployed "quorumgate.dev/host-sharing") "merge") (ne $controller.hostSharing "merge") }}
{{- fail "Without controller.hostSharing=merge, one namespace gets all requests of a shared host. To change it anyway, set controller.allowRouteLoss=true." }}
{{- end }}
{{- if and (eq (get $deployed "quorumgate.dev/ssl-passthrough") "true") (not $controller.sslPassthrough) }}
{{- fail "Without controller.sslPassthrough, every host with that annotation responds with 500. To change it anyway, set controller.allowRouteLoss=true." }}
{{- end }}
{{- range get $deployed "quorumgate.dev/namespaces" | splitList "," }}
{{- if and $controller.watchNamespaces (not (has . $controller.watchNamespaces)) }}
{{- fail (printf "This controller.watchNamespaces removes the routes of %s. To change it anyway, set controller.allowRouteLoss=true." (default "all other namespaces" .)) }}
{{- end }}
{{- end }}
{{- end }}
{{- $deployedClass := get $deployed "quorumgate.dev/class" | default $controller.className }}
{{- if and (ne $deployedClass $controller.className) (not $controller.allowRouteLoss) }}
{{- fail (printf "Changing controller.className removes all routes of the class %q. To change it anyway, set controller.allowRouteLoss=true." $deployedClass) }}
{{- end }}
# The controller stores its admin token here. A value in the template would change each time that it is rendered.
apiVersion: v1
kind: Secret
metadata:
  {{- include "quorumgate.metadata" (list . "-controller") | nindent 2 }}
type: Opaque
---
# The owner of the Lease and of the Gateways' Services, which are deleted with it.
apiVersion: v1
kind: ConfigMap
metadata:
  {{- include "quorumgate.metadata" (list . "-controller") | nindent 2 }}
  annotations:
    quorumgate.dev/class: {{ quote $controller.className }}
    quorumgate.dev/host-sharing: {{ $controller.hostSharing }}
    {{- if $controller.sslPassthrough }}
    quorumgate.dev/ssl-passthrough: "true"
    {{- end }}
    quorumgate.dev/namespaces: {{ join "," $controller.watchNamespaces | quote }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  {{- include "quorumgate.metadata" (list . "-controller") | nindent 2 }}
spec:
  replicas: {{ $controller.replicas }}
  selector: {matchLabels: {{ toJson $selector }}}
  template:
    metadata:
      labels: {{ merge (dict) $selector ($controller.podLabels | default dict) | toJson }}
      {{- with $controller.podAnnotations }}
      annotations: {{ toJson . }}
      {{- end }}
    spec:
      {{- omit (include "quorumgate.podDefaults" . | fromYaml) "serviceAccountName" "automountServiceAccountToken" | toYaml | nindent 6 }}
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: true
      {{- range $key, $value := pick $controller "affinity" "nodeSelector" "tolerations" "priorityClassName" }}
      {{- if $value }}
      {{ $key }}: {{ toJson $value }}
      {{- end }}
      {{- end }}
      topologySpreadConstraints:
        {{- range list "topology.kubernetes.io/zone" "kubernetes.io/hostname" }}
        - {topologyKey: {{ . }}, maxSkew: 1, whenUnsatisfiable: ScheduleAnyway, labelSelector: {matchLabels: {{ toJson $selector }}}}
        {{- end }}
      containers:
        - name: controller
          {{- include "quorumgate.containerDefaults" . | nindent 10 }}
          command: [/quorumgate-controller]
          args:
            - run
            - --name={{ $name }}
            - --release={{ include "quorumgate.fullname" . }}
            - --controller-name={{ $controller.controllerName }}
            - --config=/gateway
            {{- range include "quorumgate.voterNames" . | splitList "," }}
            - --admin=https://{{ . }}.{{ include "quorumgate.votersDomain" $ }}:9444
            {{- end }}
            - --token-secret={{ $name }}
            - --selector=app.kubernetes.io/name=quorumgate,app.kubernetes.io/instance={{ .Release.Name }}
            - {{ printf "--service-template=%s" (toJson $service) | quote }}
            - --health={{ ternary "[::]" "0.0.0.0" (eq .Values.ipFamily "IPv6") }}:9102
            {{- if ne $controller.className "quorumgate" }}
            - --class-name={{ $controller.className }}
            {{- end }}
            {{- with $ingressService }}
            - {{ printf "--ingress-service=%s" (toJson .) | quote }}
            {{- end }}
            {{- if eq $controller.hostSharing "merge" }}
            - --host-sharing=merge
            {{- end }}
            {{- if $controller.sslPassthrough }}
            - --ssl-passthrough
            {{- end }}
            {{- if eq $controller.profile "strict" }}
            - --profile=strict
            {{- end }}
            {{- with $controller.connectionsMax }}
            - --connections-max={{ int . }}
            {{- end }}
            {{- with $controller.watchNamespaces }}
            - --watch-namespaces={{ join "," . }}
            {{- if $controller.defaultIngressClass }}
            - --default-ingress-class
            {{- end }}
            {{- end }}
            {{- if eq (toString (.Values.node.log).format) "json" }}
            - --log-format=json
            {{- end }}
            {{- if .Values.gateway.allowBreaking }}
            - --allow-breaking
            {{- end }}
            {{- if .Values.gateway.allowDataLoss }}
            - --allow-data-loss
            {{- end }}
            {{- if $controller.allowRouteLoss }}
            - --allow-route-loss
            {{- end }}
          env:
            - {name: POD_NAME, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: POD_NAMESPACE, valueFrom: {fieldRef: {fieldPath: metadata.namespace}}}
            - {name: QUORUMGATE_CA, value: /tls/cluster/ca.crt}
            {{- if include "quorumgate.isBehindProxy" . }}
            - {name: QUORUMGATE_BEHIND_PROXY, value: "true"}
            {{- end }}
            {{- range $controller.extraEnv }}
            - {{ toJson . }}
            {{- end }}
          ports:
            - {name: health, containerPort: 9102}
          livenessProbe: {httpGet: {path: /livez, port: health}, periodSeconds: 10, timeoutSeconds: 5, failureThreshold: 6}
          readinessProbe: {httpGet: {path: /readyz, port: health}, periodSeconds: 2, timeoutSeconds: 3}
          resources: {{ toJson $controller.resources }}
          volumeMounts:
            - {name: gateway, mountPath: /gateway, readOnly: true}
            - {name: tls-cluster, mountPath: /tls/cluster, readOnly: true}
            {{- range $files.mounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - {name: gateway, configMap: {name: {{ include "quorumgate.gatewayConfigMap" . }}}}
        - {name: tls-cluster, secret: {secretName: {{ include "quorumgate.votersSecret" . }}, items: [{key: ca.crt, path: ca.crt}]}}
        {{- range $files.volumes }}
        - {{ toJson . }}
        {{- end }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  {{- include "quorumgate.metadata" (list . "-controller") | nindent 2 }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector: {matchLabels: {{ toJson $selector }}}
{{- if .Values.networkPolicy.enabled }}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  {{- include "quorumgate.metadata" (list . "-controller") | nindent 2 }}
spec:
  podSelector: {matchLabels: {{ toJson $selector }}}
  policyTypes: [Ingress]
  ingress:
    - ports: [{port: 9102}]
      {{- with .Values.networkPolicy.monitoring }}
      from: {{ toJson . }}
      {{- end }}
{{- end }}
{{- end }}
