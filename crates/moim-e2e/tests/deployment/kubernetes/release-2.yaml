# deploy/kubernetes/moim.yaml as release 2 shipped it. Only the name of the image and the securityContext differ.
apiVersion: v1
kind: Service
metadata:
  name: moim
spec:
  clusterIP: None
  # Servers find each other before they serve.
  publishNotReadyAddresses: true
  selector: {app: moim}
  ports:
    - {name: redis, port: 6379}
    - {name: cluster, port: 6479}
    - {name: http, port: 7379}
    - {name: peer, port: 8379}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: moim
spec:
  serviceName: moim
  # An autoscaler sets it from then on. The first three found the cluster, so there are never fewer.
  replicas: 3
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: moim}
  # To stop the cluster and keep its data, scale it to 0, and later to what it had. The volume of a server that has left is
  # emptied when it comes back; to have its space before, delete it.
  persistentVolumeClaimRetentionPolicy: {whenScaled: Retain, whenDeleted: Retain}
  template:
    metadata:
      labels: {app: moim}
    spec:
      serviceAccountName: moim
      enableServiceLinks: false
      # This manifest needs an image that runs as root.
      securityContext: {runAsUser: 0, runAsGroup: 0}
      # How long a server may take to hand over what it has. If it is killed before, tell the others: `moim node remove`.
      terminationGracePeriodSeconds: 21600
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: DoNotSchedule
          labelSelector:
            matchLabels: {app: moim}
      containers:
        - name: moim
          image: moim:release-2
          command:
            - sh
            - -c
            - |
              founders=moim-0.moim:8379,moim-1.moim:8379,moim-2.moim:8379
              if [ "${POD_NAME##*-}" -lt 3 ]; then how=--found; else how=--join; fi
              # What this server had is with the others once it has left.
              if [ -e /data/leaving ] && node=$(sed -n 's/^node = "\(.*\)"/\1/p' /data/moim/identity.toml) &&
                ring=$(moim ring --addr moim-0.moim:7379) && ! echo "$ring" | grep -q "$node"; then
                rm -rf /data/moim /data/leaving
              fi
              exec moim server --advertise "$POD_NAME.moim" $how $founders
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
            # For `moim node leave`.
            - {name: MOIM_ADDR, value: "127.0.0.1:7379"}
            - {name: MOIM_PASSWORD_FILE, value: /secret/password}
          ports:
            - {name: redis, containerPort: 6379}
            - {name: cluster, containerPort: 6479}
            - {name: http, containerPort: 7379}
            - {name: peer, containerPort: 8379}
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
          lifecycle:
            preStop:
              exec:
                command:
                  - sh
                  - -c
                  # Only a server that is too many leaves. One that is restarted keeps its place and its data, as do all when
                  # fewer are wanted than have to be: then the cluster is to stop.
                  - |
                    account=/var/run/secrets/kubernetes.io/serviceaccount
                    sets=https://kubernetes.default.svc/apis/apps/v1/namespaces/$POD_NAMESPACE/statefulsets
                    wanted=$(curl -sS --cacert $account/ca.crt -H "Authorization: Bearer $(cat $account/token)" \
                      "$sets/moim/scale" | grep -o '"replicas": *[0-9]*' | head -n 1 | grep -o '[0-9]*$')
                    if [ "${wanted:-0}" -ge 3 ] && [ "${POD_NAME##*-}" -ge "$wanted" ]; then
                      touch /data/leaving
                      moim node leave "$POD_NAME.moim:7379" || rm /data/leaving
                    fi
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: secret, mountPath: /secret, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: moim}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Gi}
---
# A server asks how many are wanted before it ends.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: moim
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: moim
rules:
  - apiGroups: [apps]
    resources: [statefulsets/scale]
    resourceNames: [moim]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: moim
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: moim}
subjects:
  - {kind: ServiceAccount, name: moim}
