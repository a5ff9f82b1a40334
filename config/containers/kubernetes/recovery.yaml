# Runs `varve-tool cluster` with the settings and the volumes of a stopped node.
# config/guides/containers.md shows how to fill in the pod and the action.
apiVersion: v1
kind: Pod
metadata:
  name: varve-recovery
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    fsGroup: 7070
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: varve-tool
      image: varve
      imagePullPolicy: IfNotPresent
      command: [varve-tool, cluster]
      args: [ACTION]
      envFrom:
        - configMapRef: {name: varve}
        # The bucket's access keys, for a restore.
        - secretRef: {name: varve-backup, optional: true}
      env:
        - name: VARVE_NODE_NAME
          value: POD
        - name: VARVE_PEER_URL
          value: https://$(VARVE_NODE_NAME).varve-nodes:7070
      securityContext:
        allowPrivilegeEscalation: false
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: data, mountPath: /data}
        - {name: backups, mountPath: /backups}
        - {name: secret, mountPath: /run/secrets/varve, readOnly: true}
        - {name: files, mountPath: /run/secrets/backup, readOnly: true}
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: data-POD}
    - name: backups
      persistentVolumeClaim: {claimName: backups-POD}
    - name: secret
      secret: {secretName: varve}
    # The bucket's encryption key, for a restore.
    - name: files
      secret: {secretName: varve-backup-files, optional: true}
