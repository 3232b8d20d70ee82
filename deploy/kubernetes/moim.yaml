# Generated from deploy/helm/moim by scripts/render-kubernetes. See docs/operations/kubernetes.md.
# Replace the image and the size of the volumes. A new cluster needs the two Secrets of that page.
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: moim
  labels:
    app.kubernetes.io/name: moim
    app.kubernetes.io/instance: moim
---
# A terminating server reads the number of replicas to learn whether it must leave. The first server raises it from 1.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: moim
  labels:
    app.kubernetes.io/name: moim
    app.kubernetes.io/instance: moim
rules:
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    resourceNames: [moim]
    verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: moim
  labels:
    app.kubernetes.io/name: moim
    app.kubernetes.io/instance: moim
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: moim}
subjects:
  - {kind: ServiceAccount, name: moim}
---
# Gives each server a DNS name.
apiVersion: v1
kind: Service
metadata:
  name: moim
  labels:
    app.kubernetes.io/name: moim
    app.kubernetes.io/instance: moim
spec:
  clusterIP: None
  # Servers must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {app: moim}
  ports:
    - {name: redis, port: 6379}
    - {name: cluster, port: 6479}
    - {name: http, port: 7379}
    - {name: peer, port: 8379}
---
# The address for clients. It leads only to servers that are ready.
apiVersion: v1
kind: Service
metadata:
  name: moim-client
  labels:
    app.kubernetes.io/name: moim
    app.kubernetes.io/instance: moim
spec:
  type: ClusterIP
  selector: {app: moim}
  ports:
    - {name: redis, port: 6379}
    - {name: cluster, port: 6479}
    - {name: http, port: 7379}
---
# Makes `kubectl drain` wait until the other servers are ready.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: moim
  labels:
    app.kubernetes.io/name: moim
    app.kubernetes.io/instance: moim
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app: moim}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: moim
  labels:
    app.kubernetes.io/name: moim
    app.kubernetes.io/instance: moim
spec:
  # There is no `replicas`, so that applying this again keeps the size. The first pod scales a new set up to --founders.
  serviceName: moim
  # No founder is ready before all of them run. With this policy an update can delete a pod while another is down, so
  # a terminating server keeps serving until the others are ready.
  podManagementPolicy: Parallel
  # Lets a restarted server receive the writes that it missed before the next one restarts.
  minReadySeconds: 10
  selector:
    matchLabels: {app: moim}
  persistentVolumeClaimRetentionPolicy: {whenScaled: Retain, whenDeleted: Retain}
  template:
    metadata:
      labels:
        app: moim
        app.kubernetes.io/name: moim
        app.kubernetes.io/instance: moim
    spec:
      serviceAccountName: moim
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
      # The time that a server has to hand over its data when it is scaled away, or to wait for a server that is down.
      terminationGracePeriodSeconds: 21600
      # Moim counts each pod as a machine, so two pods must never share a host.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app: moim}
      containers:
        - name: moim
          image: "moim:0.8.0"
          imagePullPolicy: IfNotPresent
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          command:
            - moim
            - kubernetes
            - --pod=$(POD_NAME)
            - --founders=3
            - --remove-after=1m
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - {name: MOIM_NODE_DATA_DIR, value: /data/moim}
            - {name: MOIM_NODE_LISTEN_REDIS, value: "0.0.0.0:6379"}
            - {name: MOIM_NODE_LISTEN_CLUSTER, value: "0.0.0.0:6479"}
            - {name: MOIM_NODE_LISTEN_HTTP, value: "0.0.0.0:7379"}
            - {name: MOIM_NODE_LISTEN_PEER, value: "0.0.0.0:8379"}
            - {name: MOIM_NODE_PASSWORD_FILE, value: /secret/password}
            # Without this Secret the variable is not set, and the password is the peer secret.
            - name: MOIM_NODE_PEER_SECRET_FILE
              valueFrom: {secretKeyRef: {name: moim-generated-peer-secret, key: file, optional: true}}
            # A failed readiness probe stops only new connections, so a server that is cut off closes the open ones.
            - {name: MOIM_NODE_DISCONNECT_WHEN_CUT_OFF_MS, value: "3000"}
            - {name: MOIM_LOG, value: "info"}
            # With these, `kubectl exec moim-0 -- moim status` works.
            - {name: MOIM_ADDR, value: "127.0.0.1:7379"}
            - {name: MOIM_PASSWORD_FILE, value: /secret/password}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: cluster, containerPort: 6479}
            - {name: http, containerPort: 7379}
            - {name: peer, containerPort: 8379}
          resources:
            limits:
              memory: 2Gi
            requests:
              cpu: "1"
              memory: 2Gi
          # A server reads its memory limit only when it starts.
          resizePolicy:
            - {resourceName: memory, restartPolicy: RestartContainer}
          # A server answers only after it has replayed its log or converted its data. This allows six hours for that.
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
            failureThreshold: 4320
          # This restarts a server that has halted, for example after a failed sync. It does not depend on other servers.
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            timeoutSeconds: 10
            failureThreshold: 6
            terminationGracePeriodSeconds: 60
          # A rolling update stops at a server that cannot serve, for example because it has another password.
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /secret, readOnly: true}
            - {name: peer-secret, mountPath: /peer-secret, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: "moim"}
        - name: peer-secret
          secret: {secretName: moim-generated-peer-secret, optional: true}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Gi}
