apiVersion: v2
name: moim
description: A leaderless key-value store that speaks the Redis protocol.
type: application
version: 0.8.0
appVersion: 0.8.0
# Spread constraints have nodeTaintsPolicy since 1.26.
kubeVersion: ">=1.26.0-0"
