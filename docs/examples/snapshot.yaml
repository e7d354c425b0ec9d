apiVersion: snapshot.storage.k8s.io/v1
kind: VolumeSnapshot
metadata:
  name: db-monday
spec:
  source: {persistentVolumeClaimName: db}
