# Copies the cluster to a bucket, continuously. config/guides/containers.md has the steps.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: varve-backup
spec:
  replicas: 1
  # Only one backup may write to the bucket.
  strategy: {type: Recreate}
  selector:
    matchLabels: {app: varve-backup}
  template:
    metadata:
      labels: {app: varve-backup}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: backup
          image: varve
          imagePullPolicy: IfNotPresent
          # kubectl keeps the quotes of an env file, so eval removes them. A --keep in
          # BACKUP_OPTIONS replaces this one, because the last value counts.
          command:
            - sh
            - -c
            - eval "set -- $BACKUP_OPTIONS" && exec varve backup to "$BACKUP_TO" --keep 14d $*
          envFrom:
            - secretRef: {name: varve-backup}
          env:
            # Not the Service varve: each full backup has to be fetched from the node that made it.
            - name: VARVE_URL
              value: "https://varve-0.varve-nodes:7070,https://varve-1.varve-nodes:7070,\
                https://varve-2.varve-nodes:7070"
            - name: VARVE_CACERT
              value: /etc/varve/ca.pem
          securityContext:
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: ca, mountPath: /etc/varve, readOnly: true}
            - {name: files, mountPath: /run/secrets/backup, readOnly: true}
      volumes:
        - name: ca
          configMap: {name: varve-ca}
        # The key, and other files that backup.env names.
        - name: files
          secret: {secretName: varve-backup-files, optional: true}
