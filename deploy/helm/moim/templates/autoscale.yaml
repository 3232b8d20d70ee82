{{- if ne .Values.autoscaling.driver "none" -}}
{{- $name := printf "%s-autoscale" (include "moim.name" $) -}}
# The policy of `moim autoscale`, which only recommends a number of servers here.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels:
    {{- include "moim.labels" . | nindent 4 }}
data:
  policy.toml: |
    # `moim autoscale --print-policy` explains all keys.
    act = false
    servers_min = {{ int .Values.autoscaling.minReplicas }}
    servers_max = {{ int .Values.autoscaling.maxReplicas }}
    {{- range $key, $value := .Values.autoscaling.policy }}
    {{ $key }} = {{ include "moim.text" $value }}
    {{- end }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  labels:
    {{- include "moim.labels" . | nindent 4 }}
spec:
  replicas: 1
  selector:
    matchLabels: {app: {{ $name }}}
  template:
    metadata:
      labels:
        app: {{ $name }}
        {{- include "moim.labels" . | nindent 8 }}
      annotations:
        # The autoscaler reads its policy only when it starts.
        checksum/policy: {{ omit .Values.autoscaling "driver" | toJson | sha256sum | trunc 16 | quote }}
    spec:
      automountServiceAccountToken: false
      {{- include "moim.pod" . | nindent 6 }}
      containers:
        - name: autoscale
          {{- include "moim.container" . | nindent 10 }}
          command: [moim, autoscale, --policy, /policy/policy.toml, --listen, "{{ include "moim.listenHost" $ }}:9600", --name, {{ include "moim.name" $ | quote }}]
          env:
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: MOIM_ADDR, value: "{{ include "moim.name" $ }}-client.$(POD_NAMESPACE).svc:7379"}
            {{- include "moim.clientVariables" . | nindent 12 }}
          ports:
            - {name: metrics, containerPort: 9600}
          resources:
            {{- toYaml .Values.autoscaling.resources | nindent 12 }}
          volumeMounts:
            - {name: policy, mountPath: /policy, readOnly: true}
            {{- include "moim.clientMounts" . | nindent 12 }}
      volumes:
        - name: policy
          configMap: {name: {{ $name }}}
        {{- include "moim.clientVolumes" . | nindent 8 }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  labels:
    {{- include "moim.labels" . | nindent 4 }}
spec:
  selector: {app: {{ $name }}}
  ports:
    - {name: metrics, port: 9600}
{{- end }}
