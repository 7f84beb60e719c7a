{{- /* `helm upgrade --reuse-values` does not add the defaults of a newer chart, so they are repeated here. */}}
{{- $backup := .Values.backup | default dict }}
{{- if $backup.schedule }}
{{- $tlsSecret := required "Backups use the remote admin API, so they need admin.tlsSecret." .Values.admin.tlsSecret }}
apiVersion: batch/v1
kind: CronJob
metadata:
  {{- include "quorumgate.metadata" (list . "-backup") | nindent 2 }}
spec:
  schedule: {{ quote $backup.schedule }}
  timeZone: Etc/UTC
  concurrencyPolicy: Forbid
  jobTemplate:
    spec:
      backoffLimit: 3
      activeDeadlineSeconds: 3600
      template:
        {{- include "quorumgate.jobPod" (list . dict) | nindent 8 }}
          containers:
            - name: backup
              {{- include "quorumgate.containerDefaults" . | nindent 14 }}
              args: [cluster, backup, /backups, --keep={{ $backup.keep | default 14 }}]
              env:
                - name: QUORUMGATE_ADMIN
                  value: {{ $backup.adminUrl | default (printf "https://%s-admin:9443" (include "quorumgate.fullname" .)) | quote }}
                - {name: QUORUMGATE_CA, value: /tls/admin/ca.crt}
                - name: QUORUMGATE_TOKEN
                  valueFrom: {secretKeyRef: {name: {{ required "Backups need backup.tokenSecret." $backup.tokenSecret | quote }}, key: token}}
              resources: {{ toJson .Values.gateway.resources }}
              volumeMounts:
                - {name: backups, mountPath: /backups}
                - {name: ca, mountPath: /tls/admin, readOnly: true}
          volumes:
            - {name: backups, persistentVolumeClaim: {claimName: {{ required "Backups need backup.claimName." $backup.claimName | quote }}}}
            - {name: ca, secret: {secretName: {{ $backup.caSecret | default $tlsSecret | quote }}, items: [{key: ca.crt, path: ca.crt}]}}
{{- else if $backup.tokenSecret }}
{{- fail "Set backup.schedule, or remove backup.tokenSecret: without a schedule, no backup is made." }}
{{- end }}
