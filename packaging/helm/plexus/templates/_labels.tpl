{{- define "plexus.labels" -}}
{app.kubernetes.io/name: plexus, app.kubernetes.io/instance: {{ quote .Release.Name }}}
{{- end }}
