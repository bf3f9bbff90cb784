{{- if not .Values.existingSecret }}
{{- $name := printf "%s-admin" .Release.Name }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  annotations:
    # It stays with the pods' volumes.
    helm.sh/resource-policy: keep
data:
  {{- with lookup "v1" "Secret" .Release.Namespace $name }}
  {{- toYaml .data | nindent 2 }}
  {{- else }}
  {{- $service := printf "%s.%s.svc" .Release.Name .Release.Namespace }}
  {{- $pods := printf "*.%s-nodes.%s.svc" .Release.Name .Release.Namespace }}
  {{- $authority := genCA "Plexus API authority" 3650 }}
  {{- $certificate := genSignedCert "Plexus API" nil (list $service $pods) 3650 $authority }}
  server: {{ printf "https://%s" $service | b64enc }}
  token: {{ randAlphaNum 48 | b64enc }}
  ca.crt: {{ b64enc $authority.Cert }}
  tls.crt: {{ b64enc $certificate.Cert }}
  tls.key: {{ b64enc $certificate.Key }}
  {{- end }}
{{- end }}
