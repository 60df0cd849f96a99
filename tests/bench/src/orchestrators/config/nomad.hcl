# No update check, no cloud fingerprinters, no Consul and no Vault. Telemetry is off by default.
data_dir                    = "/var/lib/nomad"
bind_addr                   = "@ADDRESS@"
disable_update_check        = true
disable_anonymous_signature = true
server {
  enabled          = true
  bootstrap_expect = 1
}
consul {
  auto_advertise   = false
  server_auto_join = false
  client_auto_join = false
  address          = "unix:///run/bench/no-consul"
}
client {
  enabled                 = true
  network_interface       = "eth0"
  cpu_total_compute       = 10000
  gc_max_allocs           = 1000
  gc_disk_usage_threshold = 99
  options {
    "fingerprint.allowlist" = "arch,cgroup,cpu,host,memory,network,nomad,signal,storage"
    "fingerprint.denylist"  = "env_aws,env_gce,env_azure,env_digitalocean,consul,vault"
    "driver.allowlist"      = "docker"
  }
}
plugin "docker" {
  config {
    gc { image = false }
  }
}
