# A patch for kubernetes.yaml that adds a guard to each pod, because the admin API listens only
# there. docs/operating/automatic-failover.md says how to prepare the servers. Set the image below. Then:
#
#   kubectl -n kingbus create secret generic guard --from-file=password=guard.password
#   kubectl -n kingbus patch statefulset kingbus --patch-file conf/kubernetes-guard.yaml
#
# Unless the nodes have an `auth` section, whoever reaches their admin API can make a guard log in
# at any address. So that only your servers get the password, add --from-file=ca.pem to the secret,
# and set KINGBUS_TARGET_TLS_CA to /run/secrets/guard/ca.pem; see docs/operating/security.md.
#
# A guard that starts while its node has no leader ends, and the pod is not ready until Kubernetes
# has started it again.
spec:
  template:
    metadata:
      annotations: {kubectl.kubernetes.io/default-container: kingbus}
    spec:
      # A promotion that is under way is called off first.
      terminationGracePeriodSeconds: 60
      containers:
        - name: guard
          image: kingbus:0.4.0
          args:
            - source
            - guard
            - --as=guard
            - --target-password-file=/run/secrets/guard/password
            - --save-to=/var/lib/kingbus
          env:
            # A rewind keeps its rows in temporary files.
            - {name: TMPDIR, value: /var/lib/kingbus}
          resources:
            requests: {cpu: 100m, memory: 128Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: guard-files, mountPath: /var/lib/kingbus}
            - {name: guard-password, mountPath: /run/secrets/guard, readOnly: true}
      volumes:
        # The transactions that a guard saves here end with the pod. No client had them confirmed.
        - name: guard-files
          emptyDir: {}
        - name: guard-password
          secret: {secretName: guard, defaultMode: 0440}
