apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [10.1.0.1]
clusterDomain: cluster.local
resolvConf: ""
volumePluginDir: /var/lib/volume-plugins
runtimeRequestTimeout: 10m
# The host's settings and cgroups are not the kubelet's to change.
cgroupsPerQOS: false
enforceNodeAllocatable: []
protectKernelDefaults: true
oomScoreAdj: 0
failSwapOn: false
makeIPTablesUtilChains: false
featureGates: {KubeletInUserNamespace: true}
# Nor does the host's free space matter.
imageGCHighThresholdPercent: 100
evictionHard: {nodefs.available: "0%"}
# While this is off, cAdvisor measures no file system, so the kubelet has no pod statistics and no volume metrics.
localStorageCapacityIsolation: false
