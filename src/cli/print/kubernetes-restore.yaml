# Restores the nodes of `kapu print kubernetes` from a backup, or recovers them from one volume.
# Read "Backup and restore" or "The majority died" in OPERATIONS.md first. Save this file as restore.yaml, and set
# `image` and LONGEST_LEASE.
#
# 1. In kapu.yaml, give all pods only `join`: then no pod can found a cluster. Set `replicas: 0`, and apply it.
# 2. Keep snapshots of the volumes. Delete all volume claims, except the one that you recover.
# 3. For a restore:
#      kubectl apply -f restore.yaml
#      kubectl wait --for condition=Ready pod/kapu-restore
#      kubectl attach -i kapu-restore <kapu.backup
#    For a recovery, delete the claim from this file, and change `claimName` and `args`. Then:
#      kubectl apply -f restore.yaml
# 4. Wait until `kubectl get pod kapu-restore` shows Completed, and read `kubectl logs kapu-restore`.
# 5. Run `kubectl delete pod kapu-restore`. Do not use `delete -f`: that also deletes the claim.
# 6. Set `replicas` again, and apply kapu.yaml.

apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-kapu-1
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests: {storage: 10Gi}
---
apiVersion: v1
kind: Pod
metadata:
  name: kapu-restore
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: kapu
      image: localhost/kapu:@VERSION@
      # For a recovery: [recover, --yes, --pause, LONGEST_LEASE]
      args: [restore, "-", --pause, LONGEST_LEASE]
      stdin: true
      stdinOnce: true
      env:
        - {name: KAPU_DATA_DIR, value: /var/lib/kapu/data}
        - {name: KAPU_TLS_DIR, value: /etc/kapu/tls}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: data, mountPath: /var/lib/kapu}
        - {name: tls, mountPath: /etc/kapu/tls}
  volumes:
    - {name: data, persistentVolumeClaim: {claimName: data-kapu-1}}
    - {name: tls, secret: {secretName: kapu-tls, defaultMode: 0440}}
