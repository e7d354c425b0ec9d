apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: vm-disk
spec:
  storageClassName: qbd
  volumeMode: Block
  accessModes: [ReadWriteMany]
  resources:
    requests: {storage: 40Gi}
