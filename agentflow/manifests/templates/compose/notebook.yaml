  # JupyterLab, with a client's certificate. `docker compose logs notebook` shows its address with the token.
  notebook:
    <<: *node
    # The owner of this folder may be root.
    entrypoint:
      [jupyter, lab, --no-browser, --ip=0.0.0.0, --port=8888, --ServerApp.root_dir=/notebooks, --allow-root]
    ports: ["127.0.0.1:8888:8888"]
    env_file: *environment
    volumes: @{volumes}

# The masters' disks. `docker compose down` keeps them, `docker compose down --volumes` deletes them.
volumes:
