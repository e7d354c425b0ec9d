apiVersion: groupsnapshot.storage.k8s.io/v1
kind: VolumeGroupSnapshot
metadata:
  name: db-monday
spec:
  volumeGroupSnapshotClassName: qbd
  source:
    selector: {matchLabels: {app: db}}
