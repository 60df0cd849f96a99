apiVersion: apps/v1
kind: Deployment
metadata: {name: s@PORT@}
spec:
  replicas: @REPLICAS@
  selector: {matchLabels: {app: s@PORT@}}
  template:
    metadata: {labels: {app: s@PORT@}}
    spec:
      terminationGracePeriodSeconds: 0
      automountServiceAccountToken: false
      containers: [{name: s, image: "@IMAGE@", imagePullPolicy: Never, args: [sh, -c, "@SCRIPT@"]}]
---
apiVersion: v1
kind: Service
metadata: {name: s@PORT@}
spec: {type: NodePort, selector: {app: s@PORT@}, ports: [{port: 80, nodePort: @PORT@}]}
