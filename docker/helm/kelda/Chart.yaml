apiVersion: v2
name: kelda
description: A Kelda cluster, compatible with Apache Kafka clients
type: application
version: 0.5.0
appVersion: 0.5.0
kubeVersion: ">=1.25.0-0"
