# The sidecar for a PostgreSQL server in a container; `make image` builds it. It needs pg_dump of the
# server's version, so it begins with the server's image.
ARG BASE
FROM ${BASE}
# The official image has no CA certificates, and backups to S3 need them.
RUN test -s /etc/ssl/certs/ca-certificates.crt || { apt-get update && apt-get install -y --no-install-recommends ca-certificates && rm -r /var/lib/apt/lists/*; }
COPY quorate paxosctl /usr/local/bin/
RUN install -d -o postgres -g postgres -m 700 /var/lib/quorate
USER postgres
STOPSIGNAL SIGTERM
ENTRYPOINT ["quorate"]
CMD ["run", "--config", "/etc/quorate/region.yaml"]
