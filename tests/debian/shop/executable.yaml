# Programs that come from files below /run, which Debian mounts with noexec.
name: executable
services:
  script:
    build:
      context: .
      dockerfile_inline: |
        FROM roster-hello
        RUN <<END
        #!/bin/sh
        echo heredoc > /heredoc
        END
    command: [/start]
    configs: [{source: start, target: /start, mode: 0755}]
    deploy: {mode: replicated-job}
    restart: "no"
configs:
  start: {content: "#!/bin/sh\ngrep heredoc /heredoc\n"}
