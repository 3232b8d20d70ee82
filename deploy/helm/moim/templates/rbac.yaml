apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "moim.name" $ }}
  labels:
    {{- include "moim.labels" . | nindent 4 }}
---
# A terminating server reads the number of replicas to learn whether it must leave. The first server raises it from 1.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "moim.name" $ }}
  labels:
    {{- include "moim.labels" . | nindent 4 }}
rules:
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    resourceNames: [{{ include "moim.name" $ }}]
    verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "moim.name" $ }}
  labels:
    {{- include "moim.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ include "moim.name" $ }}}
subjects:
  - {kind: ServiceAccount, name: {{ include "moim.name" $ }}}
{{- if .Values.zones.enabled }}
{{- $name := printf "moim:%s:%s" .Release.Namespace (include "moim.name" $) }}
---
# A server reads its zone from a label of its node.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name | quote }}
  labels:
    {{- include "moim.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name | quote }}
  labels:
    {{- include "moim.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name | quote }}}
subjects:
  - {kind: ServiceAccount, name: {{ include "moim.name" $ }}, namespace: {{ .Release.Namespace | quote }}}
{{- end }}
