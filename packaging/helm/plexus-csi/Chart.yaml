apiVersion: v2
name: plexus-csi
description: The CSI driver of Plexus
# The chart's own version. The value "image" chooses the release of Plexus.
version: 0.1.0
kubeVersion: ">=1.34.0-0"
