apiVersion: v2
name: waybill
description: A message queue for pipelines and background jobs, built on NATS
type: application
version: 0.4.0
kubeVersion: ">=1.27.0-0"
