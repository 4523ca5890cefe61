# A cluster of three nodes in Kubernetes, without Helm. The chart in conf/helm/kingbus has accounts too,
# and can be scaled. Before you apply this file, build the image and create the Secret;
# docs/operating/kubernetes.md has the commands. Set the source's address three times below.
# Prometheus finds the nodes with
#   dns_sd_configs: [{names: [nodes.kingbus.svc.cluster.local], type: A, port: 2728}]
apiVersion: v1
kind: Namespace
metadata:
  name: kingbus
---
# A host that is short of memory evicts other pods first. No pod is evicted to make room for a new node.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: kingbus
value: 1000000
preemptionPolicy: Never
---
# Gives every node a name of its own, also before it is ready: nodes need each other to become so.
apiVersion: v1
kind: Service
metadata:
  name: nodes
  namespace: kingbus
  labels: {app.kubernetes.io/name: kingbus}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: kingbus}
  ports:
    - {name: peers, port: 9590}
    - {name: metrics, port: 2728}
---
# Where replicas connect first: a ready node in their own zone, or else any ready node.
apiVersion: v1
kind: Service
metadata:
  name: replicas
  namespace: kingbus
spec:
  # Needs Kubernetes 1.31; delete the line before 1.30. PreferSameZone means the same, but needs 1.34.
  trafficDistribution: PreferClose
  selector: {app.kubernetes.io/name: kingbus}
  ports:
    - {name: mysql, port: 3390}
---
# Two of three voters must stay, however many pods there are.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: kingbus
  namespace: kingbus
spec:
  minAvailable: 2
  selector:
    matchLabels: {app.kubernetes.io/name: kingbus}
---
# One file for each node. The admin API listens inside the pod only: use it with `kubectl exec` and
# `kubectl port-forward`.
apiVersion: v1
kind: ConfigMap
metadata:
  name: kingbus
  namespace: kingbus
data:
  kingbus-0.yaml: |
    name: kingbus-0
    peer-url: http://kingbus-0.nodes.kingbus.svc.cluster.local:9590
    metrics-addr: 0.0.0.0:2728
    initial-cluster: kingbus-0=http://kingbus-0.nodes.kingbus.svc.cluster.local:9590,kingbus-1=http://kingbus-1.nodes.kingbus.svc.cluster.local:9590,kingbus-2=http://kingbus-2.nodes.kingbus.svc.cluster.local:9590
    data-dir: /var/lib/kingbus
    reserve-data-size: 80GB
    cluster-key-file: /run/secrets/kingbus/cluster-key
    auth: {token-file: /run/secrets/kingbus/admin-token}
    source:
      addr: mysql.default.svc.cluster.local:3306
      user: repl
      password-file: /run/secrets/kingbus/source-password
    server:
      addr: 0.0.0.0:3390
      user: replica
      password-file: /run/secrets/kingbus/replica-password
      advertise: kingbus-0.nodes.kingbus.svc.cluster.local
  kingbus-1.yaml: |
    name: kingbus-1
    peer-url: http://kingbus-1.nodes.kingbus.svc.cluster.local:9590
    metrics-addr: 0.0.0.0:2728
    initial-cluster: kingbus-0=http://kingbus-0.nodes.kingbus.svc.cluster.local:9590,kingbus-1=http://kingbus-1.nodes.kingbus.svc.cluster.local:9590,kingbus-2=http://kingbus-2.nodes.kingbus.svc.cluster.local:9590
    data-dir: /var/lib/kingbus
    reserve-data-size: 80GB
    cluster-key-file: /run/secrets/kingbus/cluster-key
    auth: {token-file: /run/secrets/kingbus/admin-token}
    source:
      addr: mysql.default.svc.cluster.local:3306
      user: repl
      password-file: /run/secrets/kingbus/source-password
    server:
      addr: 0.0.0.0:3390
      user: replica
      password-file: /run/secrets/kingbus/replica-password
      advertise: kingbus-1.nodes.kingbus.svc.cluster.local
  kingbus-2.yaml: |
    name: kingbus-2
    peer-url: http://kingbus-2.nodes.kingbus.svc.cluster.local:9590
    metrics-addr: 0.0.0.0:2728
    initial-cluster: kingbus-0=http://kingbus-0.nodes.kingbus.svc.cluster.local:9590,kingbus-1=http://kingbus-1.nodes.kingbus.svc.cluster.local:9590,kingbus-2=http://kingbus-2.nodes.kingbus.svc.cluster.local:9590
    data-dir: /var/lib/kingbus
    reserve-data-size: 80GB
    cluster-key-file: /run/secrets/kingbus/cluster-key
    auth: {token-file: /run/secrets/kingbus/admin-token}
    source:
      addr: mysql.default.svc.cluster.local:3306
      user: repl
      password-file: /run/secrets/kingbus/source-password
    server:
      addr: 0.0.0.0:3390
      user: replica
      password-file: /run/secrets/kingbus/replica-password
      advertise: kingbus-2.nodes.kingbus.svc.cluster.local
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: kingbus
  namespace: kingbus
spec:
  serviceName: nodes
  replicas: 3
  # All at once, because the first node is ready only when the others are there.
  podManagementPolicy: Parallel
  minReadySeconds: 10
  selector:
    matchLabels: {app.kubernetes.io/name: kingbus}
  template:
    metadata:
      labels: {app.kubernetes.io/name: kingbus}
    spec:
      # How long a pod that is to stop waits for a missing member: 30 days.
      terminationGracePeriodSeconds: 2592000
      priorityClassName: kingbus
      automountServiceAccountToken: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 999
        runAsGroup: 999
        fsGroup: 999
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      # A host with two voters would take the majority with it. So this needs three hosts.
      affinity:
        podAntiAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {app.kubernetes.io/name: kingbus}
      # One voter for each zone, where there are three. DoNotSchedule would rule out every host that
      # has no zone label, as in kind and minikube; see docs/operating/kubernetes.md.
      topologySpreadConstraints:
        - topologyKey: topology.kubernetes.io/zone
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: kingbus}
      containers:
        - name: kingbus
          image: kingbus:0.9.0
          args: [run, --config, /etc/kingbus/$(POD_NAME).yaml]
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            # For commands in the pod.
            - {name: KINGBUS_TOKEN_FILE, value: /run/secrets/kingbus/admin-token}
          ports:
            - {name: peers, containerPort: 9590}
            - {name: metrics, containerPort: 2728}
            - {name: mysql, containerPort: 3390}
          # A rollout ignores a missing pod of a lower number, so the node itself waits for its turn.
          lifecycle:
            preStop:
              exec: {command: [kingbus, cluster, await-stop]}
          # /health and /ready answer plain HTTP on this port, also with an https admin-url.
          # A start can take long: a lost index is rebuilt from the whole log. A node that hangs
          # must not get the pod's long grace period.
          startupProbe:
            httpGet: {path: /health, port: metrics}
            periodSeconds: 2
            failureThreshold: 1800
            terminationGracePeriodSeconds: 30
          livenessProbe:
            httpGet: {path: /health, port: metrics}
            timeoutSeconds: 5
            failureThreshold: 6
            terminationGracePeriodSeconds: 30
          readinessProbe:
            httpGet: {path: /ready, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          # The CPU request is the node's share of a busy host. A CPU limit would pause the node, and
          # with it the source's commits; see docs/operating/busy-machines.md.
          resources:
            requests: {cpu: "1", memory: 1Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/kingbus}
            - {name: config, mountPath: /etc/kingbus, readOnly: true}
            - {name: passwords, mountPath: /run/secrets/kingbus, readOnly: true}
            # For the rows of `kingbus recover undo`. An emptyDir would make `kubectl drain` refuse.
            - {name: data, subPath: tmp/node, mountPath: /tmp}
      volumes:
        - name: config
          configMap: {name: kingbus}
        - name: passwords
          secret: {secretName: kingbus, defaultMode: 0440}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Gi}
