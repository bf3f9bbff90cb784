{{- if not .Values.existingKeySecret }}
apiVersion: v1
kind: Secret
metadata:
  name: plexus-csi-key
  annotations:
    # It stays with the attachments whose mount tokens it has encrypted.
    helm.sh/resource-policy: keep
data:
  {{- with lookup "v1" "Secret" .Release.Namespace "plexus-csi-key" }}
  {{- toYaml .data | nindent 2 }}
  {{- else }}
  key: {{ randAlphaNum 48 | b64enc }}
  {{- end }}
{{- end }}
