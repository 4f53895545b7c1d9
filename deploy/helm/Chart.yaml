apiVersion: v2
name: kvcluster
description: A distributed index of LLM KV caches
type: application
version: 1.3.0
appVersion: 1.3.0
kubeVersion: ">=1.25.0-0"
