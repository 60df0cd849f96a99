FROM debian:12-slim
RUN apt-get update && apt-get install -y --no-install-recommends ca-certificates curl
COPY --chmod=755 rctl /usr/bin/
