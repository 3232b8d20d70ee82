# Generated from deploy/helm/moim by scripts/render-kubernetes. See docs/operations/kubernetes.md.
# Replace the image. Apply this with either keda.yaml or hpa.yaml.
---
# The policy of `moim autoscale`, which only recommends a number of servers here.
apiVersion: v1
kind: ConfigMap
metadata:
  name: moim-autoscale
  labels:
    app.kubernetes.io/name: moim
    app.kubernetes.io/instance: moim
data:
  policy.toml: |
    # `moim autoscale --print-policy` explains all keys.
    act = false
    servers_min = 3
    servers_max = 9
    disk_percent_max = 75
    disk_percent_min = 50
    processors_percent_max = 60
    processors_percent_min = 25
---
apiVersion: v1
kind: Service
metadata:
  name: moim-autoscale
  labels:
    app.kubernetes.io/name: moim
    app.kubernetes.io/instance: moim
spec:
  selector: {app: moim-autoscale}
  ports:
    - {name: metrics, port: 9600}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: moim-autoscale
  labels:
    app.kubernetes.io/name: moim
    app.kubernetes.io/instance: moim
spec:
  replicas: 1
  selector:
    matchLabels: {app: moim-autoscale}
  template:
    metadata:
      labels:
        app: moim-autoscale
        app.kubernetes.io/name: moim
        app.kubernetes.io/instance: moim
      annotations:
        # The autoscaler reads its policy only when it starts.
        checksum/policy: "d48477072423f149"
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      dnsConfig:
        options:
          - {name: ndots, value: "5"}
      securityContext:
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: autoscale
          image: "moim:0.8.0"
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          command: [moim, autoscale, --policy, /policy/policy.toml, --listen, "0.0.0.0:9600", --name, "moim"]
          env:
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: MOIM_ADDR, value: "moim-client.$(POD_NAMESPACE).svc:7379"}
            - {name: MOIM_PASSWORD_FILE, value: /secret/password}
          ports:
            - {name: metrics, containerPort: 9600}
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 50m
              memory: 64Mi
          volumeMounts:
            - {name: policy, mountPath: /policy, readOnly: true}
            - {name: secret, mountPath: /secret, readOnly: true}
      volumes:
        - name: policy
          configMap: {name: moim-autoscale}
        - name: secret
          secret: {secretName: "moim"}
