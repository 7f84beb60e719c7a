{{- if .Values.certificates.certManager.enabled }}
{{- $fullname := include "quorumgate.fullname" . }}
{{- $issuerRef := .Values.certificates.certManager.issuerRef }}
{{- if not $issuerRef }}
{{- $issuerRef = dict "kind" "Issuer" "name" (printf "%s-ca" $fullname) }}
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "quorumgate.metadata" (list . "-self-signed") | nindent 2 }}
spec:
  selfSigned: {}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "quorumgate.metadata" (list . "-ca") | nindent 2 }}
spec:
  isCA: true
  commonName: quorumgate cluster CA
  secretName: {{ $fullname }}-ca
  duration: 87600h
  # With the same key, certificates from before and after a renewal of the CA verify each other.
  privateKey: {algorithm: ECDSA, size: 256, rotationPolicy: Never}
  issuerRef: {kind: Issuer, name: {{ $fullname }}-self-signed}
---
apiVersion: cert-manager.io/v1
kind: Issuer
metadata:
  {{- include "quorumgate.metadata" (list . "-ca") | nindent 2 }}
spec:
  ca: {secretName: {{ $fullname }}-ca}
{{- end }}
{{- /* All five names, so that adding voters needs no new certificate. */}}
{{- $voters := list }}
{{- range until 5 }}{{ $voters = append $voters (printf "%s-%d" $fullname .) }}{{ end }}
{{- $certificates := list (dict "suffix" "-voters" "secret" (include "quorumgate.votersSecret" .) "names" $voters) }}
{{- if .Values.nonVoters.enabled }}
{{- $names := list "non-voter.quorumgate.invalid" }}
{{- $certificates = append $certificates (dict "suffix" "-non-voters" "secret" (include "quorumgate.nonVotersSecret" .) "names" $names) }}
{{- end }}
{{- range $certificates }}
---
apiVersion: cert-manager.io/v1
kind: Certificate
metadata:
  {{- include "quorumgate.metadata" (list $ .suffix) | nindent 2 }}
spec:
  secretName: {{ .secret }}
  commonName: {{ first .names }}
  dnsNames: {{ toJson .names }}
  usages: [digital signature, server auth, client auth]
  privateKey: {algorithm: ECDSA, size: 256, encoding: PKCS8, rotationPolicy: Always}
  issuerRef: {{ toJson $issuerRef }}
{{- end }}
{{- end }}
