FROM restic/restic:0.18.1 AS restic

# The same major version as the service db, because pg_dump refuses to dump a newer server.
FROM postgres:15
COPY --from=restic /usr/bin/restic /usr/bin/
# The CA certificates are for repositories that are accessed over HTTPS, such as S3.
COPY --from=restic /etc/ssl/certs/ca-certificates.crt /etc/ssl/certs/
COPY --chmod=755 backup restore /usr/bin/
CMD ["backup"]
