  @{name}:
    <<: *node
    command: @{command}
    healthcheck: *ready
    depends_on: @{masters}
    env_file: *environment
    volumes: @{volumes}

