# The configuration of one region; `quorate init` writes one for the server beside it. Put it at /etc/quorate/region.yaml, readable by the
# sidecar's user only, and see what is missing with
#
#   quorate check --config /etc/quorate/region.yaml
#
# Every setting: docs/reference/configuration.md, beside this directory.

# The same in every region.
cluster: shop

# The one of the regions below that this machine is.
region: r1

data_dir: /var/lib/quorate

postgres:
  # The first replicated database, as a superuser (or see superuser in docs/reference/configuration.md). It must exist, and not be called postgres.
  # The socket admits the sidecar's user without a password, so a new password of postgres needs no change here.
  dsn: postgres://postgres@/app?host=/var/run/postgresql

listen:
  # Where the other regions reach this sidecar: an address of a private network.
  peer: 10.1.0.5:7460
  # Where applications on this machine connect: to the leader, wherever it is, and to this region's database.
  postgres: 127.0.0.1:7464
  postgres_read: 127.0.0.1:7465

# The region's certificate: see docs/guides/security.md.
tls:
  ca: /etc/quorate/ca.crt
  cert: /etc/quorate/r1.crt
  key: /etc/quorate/r1.key

# The gateway admits a client by its own line of pg_hba.conf.
enforce_pg_hba: true

# The same list in every region, in the same order.
regions:
  - {name: r1, peer: "10.1.0.5:7460"}
  - {name: r2, peer: "10.2.0.5:7460"}
  - {name: r3, peer: "10.3.0.5:7460"}
