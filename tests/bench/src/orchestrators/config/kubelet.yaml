apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
# Never change the machine's kernel settings.
protectKernelDefaults: true
failSwapOn: false
maxPods: 250
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 10Mi}
