# Gives each server a DNS name.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "moim.name" $ }}
  labels:
    {{- include "moim.labels" . | nindent 4 }}
spec:
  clusterIP: None
  # Servers must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {app: {{ include "moim.name" $ }}}
  ports:
    - {name: redis, port: 6379}
    - {name: cluster, port: 6479}
    {{- if .Values.memcached.enabled }}
    - {name: memcached, port: 11211}
    {{- end }}
    - {name: http, port: 7379}
    - {name: peer, port: 8379}
---
# The address for clients. It leads only to servers that are ready.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "moim.name" $ }}-client
  labels:
    {{- include "moim.labels" . | nindent 4 }}
  {{- with .Values.service.annotations }}
  annotations:
    {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  type: {{ .Values.service.type }}
  selector: {app: {{ include "moim.name" $ }}}
  ports:
    - {name: redis, port: 6379}
    - {name: cluster, port: 6479}
    {{- if .Values.memcached.enabled }}
    - {name: memcached, port: 11211}
    {{- end }}
    - {name: http, port: 7379}
