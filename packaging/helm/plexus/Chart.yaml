apiVersion: v2
name: plexus
description: A Plexus cluster that forms and grows by itself
# The chart's own version. The value "image" chooses the release of Plexus.
version: 0.1.0
kubeVersion: ">=1.34.0-0"
