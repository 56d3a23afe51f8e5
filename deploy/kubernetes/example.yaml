# The values from which region.yaml is rendered.
cluster: main
regions:
  - {name: r1, peer: "r1.example.com:7460"}
  - {name: r2, peer: "r2.example.com:7460"}
  - {name: r3, peer: "r3.example.com:7460"}
tls: {secret: quorate-tls}
