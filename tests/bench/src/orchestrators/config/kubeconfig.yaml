apiVersion: v1
kind: Config
current-context: bench
contexts: [{name: bench, context: {cluster: bench, user: admin}}]
clusters: [{name: bench, cluster: {server: "https://@ADDRESS@:6443", certificate-authority: pki/apiserver.crt}}]
users: [{name: admin, user: {token: "@TOKEN@"}}]
