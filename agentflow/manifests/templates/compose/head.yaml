# A cluster on one machine, written by `agentflow deploy compose`.
name: @{name}

x-node: &node
  image: @{image}
  # The owner of this folder (`id -u`, `id -g`), who can read the keys in certs/ and write to values/.
  user: @{user}
  restart: unless-stopped
  # Time for an orderly shutdown, such as transferring leadership. A container that hangs is then killed.
  stop_grace_period: 40s
  init: true
  read_only: true
  tmpfs: [/tmp]
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

# Shown by `docker compose ps`. It triggers no restart, because no master is ready without a majority.
x-ready: &ready
  test: @{ready}
  interval: 10s
  timeout: 5s
  start_period: 30s

# Variables for the workers and the notebook, such as AGENTFLOW_LOCKS and AWS_ACCESS_KEY_ID.
x-environment: &environment
  - path: ./secrets/environment
    required: false

services:
