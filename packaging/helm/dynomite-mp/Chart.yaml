apiVersion: v2
name: dynomite-mp
description: A sharded, replicated store that speaks the protocol of Redis or memcached
type: application
version: 0.4.0
appVersion: 0.4.0
kubeVersion: ">=1.27.0-0"
