{{- if not .Values.auth.existingSecret }}
{{- $name := include "kvcluster.name" . }}
{{- $existing := (lookup "v1" "Secret" .Release.Namespace $name).data | default dict }}
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{ include "kvcluster.labels" (list . "node") }}
data:
  {{- range list "key" "query-token" "report-token" "register-token" "admin-token" }}
  {{ . }}: {{ get $existing . | default (randBytes 32 | sha256sum | b64enc) | quote }}
  {{- end }}
{{- end }}
