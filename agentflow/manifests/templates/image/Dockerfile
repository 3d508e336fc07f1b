# The image of every container: masters, workers and the notebook.
# Workers unpickle the notebook's functions, so all use the Python version that generated this file.
FROM @{base}

# List your packages in packages/requirements.txt. Pip compiles bytecode, since the containers are read-only, and is then removed.
COPY packages /tmp/packages
RUN cd /tmp/packages \
 && pip install --no-cache-dir --requirement agentflow.txt --requirement requirements.txt \
 && pip uninstall --yes pip setuptools wheel

# A new volume that is mounted here is writable by whichever user the container runs as.
RUN install --directory --mode=1777 /var/lib/agentflow

# Only /tmp and the volumes are writable.
ENV HOME=/tmp
WORKDIR /tmp
USER 10001:10001
ENTRYPOINT ["agentflow"]
