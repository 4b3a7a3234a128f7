agent:
  enabled: true
  sandboxNamespaces: [tasks, more-tasks]
  extraArgs: ["--allow-host=**.pypi.org", --shutdown-grace, 1h30m]
networkPolicy:
  clients: [{ ipBlock: { cidr: 10.1.0.0/16 } }]
