apiVersion: v2
name: evermint
description: Keeps short-lived API tokens fresh for AI agents and other programs
type: application
version: 0.1.11
appVersion: 0.1.11
kubeVersion: ">=1.27.0-0"
