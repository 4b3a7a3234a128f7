apiVersion: v2
name: evermint
description: Keeps short-lived API tokens fresh for AI agents and other programs
type: application
version: 0.2.0
appVersion: 0.2.0
kubeVersion: ">=1.27.0-0"
