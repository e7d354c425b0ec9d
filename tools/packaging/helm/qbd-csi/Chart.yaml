# SPDX-License-Identifier: Apache-2.0
apiVersion: v2
name: qbd-csi
description: Replicated block storage, with its CSI driver. It can also use an outside cluster.
type: application
version: 0.6.0-dev
appVersion: 0.6.0-dev
kubeVersion: ">=1.30.0-0"
keywords: [csi, storage, block]
