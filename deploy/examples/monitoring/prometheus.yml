global:
  evaluation_interval: 5s
rule_files: [alerts.yml]
# To be notified, add your Alertmanager under `alerting`.
