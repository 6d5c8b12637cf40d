# This file is for clusters that were installed from it. New clusters use the Helm chart: see kubernetes.md.
apiVersion: v1
kind: Service
metadata:
  name: epochd
  namespace: epochd
spec:
  clusterIP: None
  # A node is ready only with a quorum, and it finds the others by these names.
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: epochd
  ports:
    - { name: client, port: 7600 }
    - { name: peer, port: 7610 }
    - { name: admin, port: 7620 }
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: epochd
  namespace: epochd
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: epochd
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: epochd
  namespace: epochd
spec:
  serviceName: epochd
  # This number does not set the cluster's membership, which changes only with `epochctl member`.
  replicas: 3
  # If pods started one at a time, the first pod would wait for a quorum forever.
  podManagementPolicy: Parallel
  # Kubernetes' rolling update would stop a pod while another is down. The CronJob below restarts the pods
  # instead. The null removes Kubernetes' default.
  updateStrategy: { type: OnDelete, rollingUpdate: null }
  # A ready node may still be catching up. Give it time before an upgrade stops the next.
  minReadySeconds: 10
  selector:
    matchLabels:
      app.kubernetes.io/name: epochd
  template:
    metadata:
      labels:
        app.kubernetes.io/name: epochd
    spec:
      automountServiceAccountToken: false
      # Kubernetes would set variables for Services, such as EPOCHD_CLIENT_PORT, which epochd would read as
      # settings.
      enableServiceLinks: false
      # A stop takes up to 4 s to hand over the leadership, and 3 s to end connections.
      terminationGracePeriodSeconds: 20
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: epochd
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      initContainers:
        # No Secret holds the seeds. If one did, a pod that lost its volume would come back empty under its
        # old id, and acknowledged writes could be lost. Such a pod waits here for an operator instead.
        - name: seed
          image: epochd
          command:
            - sh
            - -c
            - |
              trap 'exit 1' TERM
              [ -e /var/lib/epochd/seed.json ] ||
                echo "This volume has no node. Seed it with epochd-seed. If it had one, replace that node."
              until [ -e /var/lib/epochd/seed.json ]; do sleep 1; done
              # Ending this container would cut off an epochd-seed that still holds the lock.
              flock /var/lib/epochd sleep 0
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/epochd }
      containers:
        - name: epochd
          image: epochd
          command: [epochd, serve]
          args:
            - --data-dir=/var/lib/epochd
            - --client-listen=0.0.0.0:7600
            - --peer-listen=0.0.0.0:7610
            - --admin-listen=0.0.0.0:7620
            - --tls-cert=/etc/epochd/tls/tls.crt
            - --tls-key=/etc/epochd/tls/tls.key
          # These variables are for `kubectl exec … -- epochctl`.
          env:
            - name: EPOCHCTL_ENDPOINTS
              value: epochd-0.epochd.epochd.svc:7600,epochd-1.epochd.epochd.svc:7600,epochd-2.epochd.epochd.svc:7600
            - { name: EPOCHCTL_CA, value: /etc/epochd/tls/ca.crt }
          ports:
            - { name: client, containerPort: 7600 }
            - { name: peer, containerPort: 7610 }
            - { name: admin, containerPort: 7620 }
          # A node opens its ports only after it has loaded its state, or fetched a snapshot.
          startupProbe:
            httpGet: { scheme: HTTPS, port: client, path: /livez }
            periodSeconds: 2
            failureThreshold: 300
          # The liveness probe must not use /readyz: without a quorum, Kubernetes would restart the remaining
          # nodes.
          livenessProbe:
            httpGet: { scheme: HTTPS, port: client, path: /livez }
            periodSeconds: 10
            timeoutSeconds: 5
          readinessProbe:
            httpGet: { scheme: HTTPS, port: client, path: /readyz }
            periodSeconds: 2
            timeoutSeconds: 2
          # No CPU limit: a throttled leader misses its heartbeats.
          resources:
            requests: { cpu: 500m, memory: 1Gi }
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          volumeMounts:
            - { name: data, mountPath: /var/lib/epochd }
            - { name: tls, mountPath: /etc/epochd/tls, readOnly: true }
      volumes:
        - name: tls
          secret: { secretName: epochd-tls, defaultMode: 288 } # 0440
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: { storage: 10Gi }
---
# The template of the Job that restarts outdated pods. It stops a node only once the cluster tolerates that.
# These objects have the chart's names, so that the chart can take them over.
apiVersion: batch/v1
kind: CronJob
metadata:
  name: epochd-restart
  namespace: epochd
spec:
  suspend: true
  schedule: "@yearly"
  jobTemplate:
    spec:
      backoffLimit: 0
      activeDeadlineSeconds: 900
      template:
        spec:
          restartPolicy: Never
          serviceAccountName: epochd-form
          enableServiceLinks: false
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            seccompProfile: { type: RuntimeDefault }
          containers:
            - name: restart
              image: epochd
              command: [epochctl, cluster, restart-pods]
              args: [epochd, --ca=/etc/epochd/tls/ca.crt]
              securityContext:
                allowPrivilegeEscalation: false
                readOnlyRootFilesystem: true
                capabilities: { drop: [ALL] }
              volumeMounts:
                - { name: ca, mountPath: /etc/epochd/tls, readOnly: true }
          volumes:
            - name: ca
              secret:
                secretName: epochd-tls
                items: [{ key: ca.crt, path: ca.crt }]
---
apiVersion: v1
kind: ServiceAccount
metadata:
  name: epochd-form
  namespace: epochd
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: epochd-form
  namespace: epochd
rules:
  - { apiGroups: [""], resources: [secrets], verbs: [get], resourceNames: [epochd-operator] }
  - { apiGroups: [apps], resources: [statefulsets], verbs: [get], resourceNames: [epochd] }
  - { apiGroups: [""], resources: [pods], verbs: [get, delete] }
  - { apiGroups: [""], resources: [pods/eviction], verbs: [create] }
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: epochd-form
  namespace: epochd
roleRef: { apiGroup: rbac.authorization.k8s.io, kind: Role, name: epochd-form }
subjects:
  - { kind: ServiceAccount, name: epochd-form, namespace: epochd }
