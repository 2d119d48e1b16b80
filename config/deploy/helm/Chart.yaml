apiVersion: v2
name: spillgate
description: A rate limiter on every node of the cluster, with one limit over all of them
type: application
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.26.0-0"
