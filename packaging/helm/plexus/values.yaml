# The image from `make packages`, in your registry.
image: ""
imagePullSecrets: []

# Each node needs a machine of its own. Raise the number to grow the cluster.
replicas: 3
# The cluster forms with this protection, from the first max(D + P, 2P + 1) pods. Later, use `plexus protection set`.
protection: "2+1"

# Each pod claims one volume for its drive and its metadata. Choose a class of local disks.
storageClass: ""
volumeSize: 100Gi
driveSize: 80G

# Further lines of plexus.toml.
config: ""

# A secret of your own, with token, ca.crt, tls.crt and tls.key. Without it, the chart creates RELEASE-admin.
existingSecret: ""

resources: {}
nodeSelector:
  kubernetes.io/os: linux
tolerations: []
