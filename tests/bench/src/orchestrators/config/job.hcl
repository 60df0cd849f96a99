job "s@PORT@" {
  group "s" {
    count = @REPLICAS@
    restart { delay = "0s" }
    ephemeral_disk { size = 10 }
    task "s" {
      driver      = "docker"
      kill_signal = "SIGKILL"
      config {
        image = "@IMAGE@"
        args  = ["sh", "-c", "@SCRIPT@"]
      }
      resources {
        cpu    = 20
        memory = 32
      }
      logs {
        max_files     = 1
        max_file_size = 1
      }
    }
  }
}
