apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: uploads
spec:
  storageClassName: qbd
  accessModes: [ReadWriteMany]
  resources:
    requests: {storage: 100Gi}
