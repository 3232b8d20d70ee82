{{- if .Values.disruptionBudget.enabled -}}
# Makes `kubectl drain` wait until the other servers are ready.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "moim.name" $ }}
  labels:
    {{- include "moim.labels" . | nindent 4 }}
spec:
  maxUnavailable: {{ int .Values.disruptionBudget.maxUnavailable }}
  selector:
    matchLabels: {app: {{ include "moim.name" $ }}}
{{- end }}
