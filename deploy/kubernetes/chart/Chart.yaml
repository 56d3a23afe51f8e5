apiVersion: v2
name: quorate
description: One region of a Quorate cluster, which keeps a PostgreSQL database in several regions
type: application
version: 0.2.0
kubeVersion: ">=1.29.0-0"
