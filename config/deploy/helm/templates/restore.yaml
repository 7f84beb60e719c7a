{{- /* Not part of a release, in which a forgotten value could restore an old backup a second time. */}}
{{- with (.Values.restore).file }}
{{- if or $.Release.IsUpgrade (lookup "v1" "ServiceAccount" $.Release.Namespace "default") }}
{{- fail "restore.file is only for `helm template --show-only templates/restore.yaml`. See docs/operate/kubernetes.md." }}
{{- end }}
{{- $pod := printf "%s-0" (include "quorumgate.fullname" $) }}
{{- $isStreamed := eq . "-" }}
{{- $args := list "cluster" "restore" (ternary . (printf "/backups/%s" (base .)) $isStreamed) "--config" "/etc/quorumgate/voter.yaml" "--move-aside" }}
{{- $oldClaims := without (splitList " " ($.Values.restore.claims | default "")) "" (printf "data-%s" $pod) }}
# The StatefulSet adopts this claim by its name. If it exists, the Job reads its old data.
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $pod }}
  namespace: {{ quote $.Release.Namespace }}
  labels:
    {{- include "quorumgate.selector" $ | nindent 4 }}
    app.kubernetes.io/component: voter
spec:
  {{- include "quorumgate.dataClaim" $ | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata:
  {{- include "quorumgate.metadata" (list $ "-restore") | nindent 2 }}
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 3600
  template:
    {{- /* The values under `node` do not affect the data, and may need Secrets that do not exist yet. */}}
    {{- include "quorumgate.jobPod" (list $ (dict "quorumgate/voter.yaml" (include "quorumgate.nodeDefaults" (list $ "voter")))) | nindent 4 }}
      # The volume is created where this pod runs.
      affinity: {{ pick $.Values.voters.affinity "nodeAffinity" | toJson }}
      containers:
        - name: restore
          {{- include "quorumgate.containerDefaults" $ | nindent 10 }}
          args: {{ concat $args ($.Values.restore.args | default list) | toJson }}
          stdin: {{ $isStreamed }}
          stdinOnce: {{ $isStreamed }}
          env: [{name: POD_NAME, value: {{ $pod }}}]
          resources: {{ toJson $.Values.voters.resources }}
          volumeMounts:
            - {name: data, mountPath: /data}
            {{- /* The restore searches beside /data/node, and locks what it reads. */}}
            {{- range $index, $claim := $oldClaims }}
            - {name: old-{{ $index }}, mountPath: /data/{{ $claim }}, subPath: node}
            {{- end }}
            - {name: node-file, mountPath: /etc/quorumgate, readOnly: true}
            - {name: tls-cluster, mountPath: /tls/cluster, readOnly: true}
            {{- if not $isStreamed }}
            - {name: backups, mountPath: /backups, readOnly: true}
            {{- end }}
      volumes:
        - {name: data, persistentVolumeClaim: {claimName: data-{{ $pod }}}}
        {{- range $index, $claim := $oldClaims }}
        - {name: old-{{ $index }}, persistentVolumeClaim: {claimName: {{ quote $claim }}}}
        {{- end }}
        {{- include "quorumgate.nodeFileVolume" (list "voter") | nindent 8 }}
        - {name: tls-cluster, secret: {secretName: {{ include "quorumgate.votersSecret" $ }}, optional: true}}
        {{- if not $isStreamed }}
        - {name: backups, persistentVolumeClaim: {claimName: {{ required "Set backup.claimName." $.Values.backup.claimName | quote }}}}
        {{- end }}
{{- end }}
