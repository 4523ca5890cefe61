# A patch for kubernetes.yaml that adds a guard to each pod, because the admin API listens only
# there. docs/operating/by-hand.md says how to prepare the servers. Set the image below. Then:
#
#   kubectl -n kingbus create secret generic guard --from-file=password=guard.password
#   kubectl -n kingbus patch statefulset kingbus --patch-file conf/kubernetes-guard.yaml
#
# Whoever has the admin token can make a guard log in at any address. So that only your servers get
# the password, add --from-file=ca.pem to the secret, and set
# KINGBUS_TARGET_TLS_CA to /run/secrets/guard/ca.pem; see docs/operating/security.md.
#
# A guard saves the transactions that it rewinds, and what it must remember over a restart, in the
# directory `guard` of its pod's data volume. Keep those transactions: a client may have had them
# confirmed. They outlast the pod, but not the volume, so copy them before you delete a claim:
#
#   kubectl -n kingbus cp -c guard kingbus-0:/var/lib/kingbus guard-kingbus-0
#
# A guard that starts before its node, or while the cluster has no leader, waits.
spec:
  template:
    metadata:
      annotations: {kubectl.kubernetes.io/default-container: kingbus}
    spec:
      containers:
        - name: guard
          image: kingbus:0.9.0
          args:
            - source
            - guard
            - --as=guard
            - --target-password-file=/run/secrets/guard/password
            - --save-to=/var/lib/kingbus
          env:
            # A rewind keeps its rows in temporary files.
            - {name: TMPDIR, value: /tmp}
            - {name: KINGBUS_TOKEN_FILE, value: /run/secrets/admin/token}
          # As for the node, there is no CPU limit.
          resources:
            requests: {cpu: 250m, memory: 256Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            # The guard sees none of the node's files. It has no claim of its own, because
            # Kubernetes lets no patch add one to a StatefulSet.
            - {name: data, subPath: guard, mountPath: /var/lib/kingbus}
            - {name: data, subPath: tmp/guard, mountPath: /tmp}
            - {name: guard-password, mountPath: /run/secrets/guard, readOnly: true}
            - {name: guard-token, mountPath: /run/secrets/admin, readOnly: true}
      volumes:
        - name: guard-password
          secret: {secretName: guard, defaultMode: 0440}
        - name: guard-token
          secret: {secretName: kingbus, defaultMode: 0440, items: [{key: admin-token, path: token}]}
