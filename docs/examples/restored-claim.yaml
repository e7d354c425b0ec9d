apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: db-restored
spec:
  storageClassName: qbd
  dataSource: {apiGroup: snapshot.storage.k8s.io, kind: VolumeSnapshot, name: db-monday}
  accessModes: [ReadWriteOncePod]
  resources:
    requests: {storage: 20Gi}
